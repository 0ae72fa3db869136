//! PgBouncer in transaction mode, from Debian's package. It listens only on a Unix socket.

use std::{fs, os::unix::net::UnixStream, path::PathBuf, process::Child, thread::sleep, time::Duration};

use super::Server;

/// The port, which is used only in the name of the socket.
const PORT: u16 = 6432;

/// A pooler that runs until this is dropped.
#[derive(Debug)]
pub struct Pooler {
    folder: PathBuf,
    process: Child,
}

impl Pooler {
    /// Starts a pooler that opens up to `connections` connections to the server, and uses them in rotation.
    ///
    /// # Panics
    /// If PgBouncer is not installed, or does not start.
    #[must_use]
    pub fn start(server: &Server, connections: u32) -> Self {
        let (database, folder) = (server.url(), server.folder().display());
        let settings = format!(
            "[databases]\npostgres = {database}\n[pgbouncer]\nunix_socket_dir = {folder}\nlisten_port = {PORT}\n\
             auth_type = any\npool_mode = transaction\ndefault_pool_size = {connections}\nserver_round_robin = 1\n\
             server_login_retry = 0\nlogfile = pooler.log\n"
        );
        fs::write(server.file("pooler.ini"), settings).expect("the directory is writable");
        let process = server.command("/usr/sbin/pgbouncer").args(["--quiet", "pooler.ini"]).spawn();
        let mut pooler =
            Self { folder: server.folder().to_owned(), process: process.expect("PgBouncer is installed") };
        while UnixStream::connect(server.file(&format!(".s.PGSQL.{PORT}"))).is_err() {
            let exit_status = pooler.process.try_wait().expect("PgBouncer's status can be read");
            assert!(exit_status.is_none(), "pgbouncer: {:?}", fs::read_to_string(server.file("pooler.log")));
            sleep(Duration::from_millis(10));
        }
        pooler
    }

    /// The connection URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("host={} port={PORT} user=qmesh dbname=postgres", self.folder.display())
    }

    /// Makes the pooler use another server or role.
    ///
    /// # Panics
    /// If its settings cannot be rewritten.
    pub fn redirect(&self, url: &str) {
        let file = self.folder.join("pooler.ini");
        let old = fs::read_to_string(&file).expect("the settings are readable");
        let (_, rest) = old.split_once("[pgbouncer]").expect("the settings have this section");
        fs::write(file, format!("[databases]\npostgres = {url}\n[pgbouncer]{rest}"))
            .expect("the settings are writable");
        crate::process::signal(self.process.id(), "HUP");
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        // PgBouncer may have exited already, so errors are ignored.
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}
