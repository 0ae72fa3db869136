//! A PostgreSQL server for one test, from Debian's package. It listens on a Unix socket alone.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::PathBuf,
    process::Command,
};

use tempfile::TempDir;

/// A server that runs until this is dropped.
#[derive(Debug)]
pub struct Server(TempDir);

impl Server {
    /// Makes a database, and starts its server.
    ///
    /// # Panics
    /// If PostgreSQL is not installed, or does not start.
    #[must_use]
    pub fn start() -> Self {
        let server = Self(tempfile::tempdir().expect("a folder can be made"));
        fs::set_permissions(server.0.path(), fs::Permissions::from_mode(0o777)).expect("the folder is ours");
        server.run("initdb", &["--auth=trust", "--username=qmesh", "--no-sync"]);
        server.restart();
        server
    }

    /// What a client connects to.
    #[must_use]
    pub fn url(&self) -> String {
        format!("host={} user=qmesh dbname=postgres", self.0.path().display())
    }

    /// Ends the server as a crash would, if it runs, and starts it.
    ///
    /// # Panics
    /// If it does not start.
    pub fn restart(&self) {
        let options = format!("-c listen_addresses='' -k {}", self.0.path().display());
        self.run("pg_ctl", &["restart", "--wait", "--mode=immediate", "--log=log", "-o", &options]);
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let ran = self.command(program).args(arguments).output().expect("PostgreSQL is installed");
        assert!(ran.status.success(), "{program}: {}", String::from_utf8_lossy(&ran.stderr));
    }

    fn command(&self, program: &str) -> Command {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let installed = versions
            .map(|version| version.path().join("bin").join(program))
            .filter(|path| path.exists())
            .max();
        let program = installed.unwrap_or_else(|| PathBuf::from(program));
        // PostgreSQL does not run as root.
        let mut command = if fs::metadata(self.0.path()).is_ok_and(|folder| folder.uid() == 0) {
            let mut command = Command::new("setpriv");
            command.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups"]).arg(program);
            command
        } else {
            Command::new(program)
        };
        command.current_dir(self.0.path()).env("PGDATA", self.0.path().join("data"));
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may never have started.
        drop(self.command("pg_ctl").args(["stop", "--mode=immediate"]).output());
    }
}
