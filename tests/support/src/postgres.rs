//! A PostgreSQL server for one test, from Debian's package. It listens on a Unix socket, and on loopback if
//! asked.

mod pooler;

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    net::TcpListener,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use tempfile::TempDir;

pub use self::pooler::Pooler;

/// A server that runs until this is dropped. Its superuser `qmesh` needs no password on the Unix socket.
///
/// Each method panics if PostgreSQL is not installed, or if it fails.
#[derive(Debug)]
pub struct Server {
    folder: TempDir,
    port: u16,
}

impl Server {
    /// Creates a database, and starts its server.
    #[must_use]
    pub fn start() -> Self {
        let server = Self::new(5432);
        server.initialize();
        server.restart();
        server
    }

    /// Starts a server that also listens on 127.0.0.1, with these lines of `pg_hba.conf`. The role `ada` has
    /// the password `hunter2`.
    ///
    /// Its directory contains these certificates as `NAME.crt` and `NAME.key`. The server presents `server`.
    ///
    /// | name | is |
    /// |---|---|
    /// | `root`, `other` | a self-signed CA, valid for its own name and `localhost` |
    /// | `server` | issued by `root` for `db.test` and `localhost` |
    /// | `ada` | issued by `root` without extensions, for that role |
    ///
    /// # Panics
    /// If there is no free port.
    #[must_use]
    pub fn start_with_tls(rules: &str) -> Self {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let server = Self::new(free.expect("a port is free").port());
        server.initialize();
        server.make_certificates();
        fs::write(server.file("data/pg_hba.conf"), format!("local all all trust\n{rules}\n"))
            .expect("pg_hba.conf is writable");
        server.configure("listen_addresses = '127.0.0.1'\nssl = on\nssl_ca_file = '../root.crt'");
        server.restart_with_certificate("server");
        server.sql("CREATE ROLE ada SUPERUSER LOGIN PASSWORD 'hunter2'");
        server
    }

    /// Starts a standby that follows this server.
    #[must_use]
    pub fn standby(&self) -> Self {
        let standby = Self::new(self.port);
        let copy = [
            "--pgdata=data",
            "--write-recovery-conf",
            "--checkpoint=fast",
            "--no-sync",
            "--dbname",
            &self.url(),
        ];
        standby.run("pg_basebackup", &copy);
        standby.restart();
        standby
    }

    /// The connection URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("host={} port={} user=qmesh dbname=postgres", self.folder().display(), self.port)
    }

    /// The directory that contains the socket and the certificates.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The path of a file in the server's directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    /// The server's port, which is also in the name of its socket.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Runs statements as the superuser.
    pub fn sql(&self, statements: &str) {
        drop(self.query(statements));
    }

    /// Runs a query as the superuser, and returns its output.
    #[must_use]
    pub fn query(&self, query: &str) -> String {
        self.query_at(&self.url(), query)
    }

    /// Runs a query at another URL, such as a pooler's.
    #[must_use]
    pub fn query_at(&self, url: &str, query: &str) -> String {
        self.run("psql", &["-XAtq", "--set=ON_ERROR_STOP=1", "--command", query, url])
    }

    /// Adds lines to `postgresql.conf`. They take effect at the next start.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn configure(&self, lines: &str) {
        let file = OpenOptions::new().append(true).open(self.file("data/postgresql.conf"));
        file.and_then(|mut file| writeln!(file, "{lines}")).expect("postgresql.conf is writable");
    }

    /// Restarts the server with another of its certificates.
    pub fn restart_with_certificate(&self, certificate: &str) {
        self.configure(&format!(
            "ssl_cert_file = '../{certificate}.crt'\nssl_key_file = '../{certificate}.key'"
        ));
        self.restart();
    }

    /// Crashes the server if it is running, and starts it.
    pub fn restart(&self) {
        let options = format!("-p {} -k {}", self.port, self.folder().display());
        self.run("pg_ctl", &["restart", "--wait", "--mode=immediate", "--log=log", "-o", &options]);
    }

    /// Stops the server as if it had crashed.
    pub fn crash(&self) {
        self.run("pg_ctl", &["stop", "--wait", "--mode=immediate"]);
    }

    /// Restarts the server without data checksums.
    pub fn restart_without_checksums(&self) {
        self.run("pg_ctl", &["stop", "--wait"]);
        self.run("pg_checksums", &["--disable", "--no-sync"]);
        self.restart();
    }

    /// Promotes a standby to primary.
    pub fn promote(&self) {
        self.run("pg_ctl", &["promote", "--wait"]);
    }

    /// Dumps the tables with `pg_dump`. Returns a command for [`sql`](Self::sql) that restores them in one transaction.
    ///
    /// # Panics
    /// If the script cannot be written.
    #[must_use]
    pub fn dump(&self) -> String {
        static DUMPS: AtomicUsize = AtomicUsize::new(0);
        let file = format!("dump-{}.sql", DUMPS.fetch_add(1, Relaxed));
        self.run("pg_dump", &["--clean", "--if-exists", "--file", &file, &self.url()]);
        // In a deadlock with a running node, the node's transaction is the one that fails.
        let script = format!("SET deadlock_timeout = '1h';\nBEGIN;\n\\i {file}\nCOMMIT;\n");
        fs::write(self.file(&format!("restore-{file}")), script).expect("the directory is writable");
        format!(r"\i restore-{file}")
    }

    fn new(port: u16) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory can be created");
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777))
            .expect("the directory's permissions can be set");
        Self { folder, port }
    }

    fn initialize(&self) {
        self.run("initdb", &["--auth=trust", "--username=qmesh", "--data-checksums", "--no-sync"]);
        // No test simulates power loss. With fsync, each start after a crash syncs a thousand files.
        self.configure("listen_addresses = ''\nfsync = off");
    }

    fn make_certificates(&self) {
        let openssl = |line: String| self.run("openssl", &Vec::from_iter(line.split_whitespace()));
        let request = |name| {
            format!(
                "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key"
            )
        };
        for name in ["root", "other"] {
            openssl(format!(
                "{} -x509 -addext subjectAltName=DNS:{name},DNS:localhost -out {name}.crt",
                request(name)
            ));
        }
        fs::write(self.file("names"), "subjectAltName=DNS:db.test,DNS:localhost")
            .expect("the directory is writable");
        for (name, extensions) in [("server", "-extfile names"), ("ada", "")] {
            openssl(format!("{} -out request", request(name)));
            openssl(format!(
                "x509 -req -in request -CA root.crt -CAkey root.key -CAcreateserial {extensions} -out {name}.crt"
            ));
        }
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = self.command(program).args(arguments).output().expect("PostgreSQL is installed");
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn command(&self, program: &str) -> Command {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let installed = versions
            .map(|version| version.path().join("bin").join(program))
            .filter(|path| path.exists())
            .max();
        let program = installed.unwrap_or_else(|| PathBuf::from(program));
        // PostgreSQL does not run as root.
        let mut command = if fs::metadata(self.folder()).is_ok_and(|folder| folder.uid() == 0) {
            let mut command = Command::new("setpriv");
            command.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups"]).arg(program);
            command
        } else {
            Command::new(program)
        };
        command.current_dir(self.folder()).env("PGDATA", self.file("data"));
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server may never have started, so errors are ignored.
        drop(self.command("pg_ctl").args(["stop", "--mode=immediate"]).output());
    }
}
