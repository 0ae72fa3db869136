//! The HTTP client for both qmesh's gateway and Durable Objects, and the `workerd` process.

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use anyhow::{Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
};

use crate::load::Caller;

/// One keep-alive connection.
pub(crate) struct Http(BufReader<TcpStream>);

impl Http {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }
}

impl Caller for Http {
    async fn call(&mut self, key: usize) -> Result<()> {
        let request = format!(
            "POST /test.Counter/Add HTTP/1.1\r\nhost: localhost\r\nqmesh-key: {key}\r\n\
             content-type: application/json\r\ncontent-length: 2\r\n\r\n{{}}"
        );
        self.0.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while self.0.read_line(&mut head).await? > 2 {}
        let length = head
            .lines()
            .filter_map(|line| line.split_once(": "))
            .find(|it| it.0.eq_ignore_ascii_case("content-length"));
        let mut body = vec![0; length.map_or("0", |it| it.1).parse()?];
        self.0.read_exact(&mut body).await?;
        ensure!(
            head.starts_with("HTTP/1.1 200") && !body.is_empty(),
            "{head}{}",
            String::from_utf8_lossy(&body)
        );
        Ok(())
    }
}

/// Starts `workerd` with its SQLite files in a new `directory`.
pub(crate) async fn start_workerd(program: &str, directory: &Path) -> Result<(Child, SocketAddr)> {
    let address = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
    fs::create_dir_all(directory.join("objects"))?;
    fs::write(directory.join("worker.js"), include_str!("worker.js"))?;
    fs::write(directory.join("config.capnp"), include_str!("workerd.capnp"))?;
    let mut command = Command::new(program);
    command.args(["serve", "config.capnp", "--socket-addr", &format!("http={address}")]);
    let mut child = command.current_dir(directory).kill_on_drop(true).spawn()?;
    while TcpStream::connect(address).await.is_err() {
        ensure!(child.try_wait()?.is_none(), "workerd has exited");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok((child, address))
}
