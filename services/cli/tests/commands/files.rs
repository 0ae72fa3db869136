//! Every file that a user names has a size limit, and is decoded by one rule.

use std::{fs, net::TcpListener, os::unix::fs::symlink};

use crate::host::Host;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// A command that reads `FILE` as text, and the size limit of that file.
const TEXT_FILES: [(&str, usize); 24] = [
    ("config show --config FILE", 16 * MIB),
    ("policy check --offline FILE", 16 * MIB),
    ("policy renew --cert me.pem --grant FILE", 16 * MIB),
    ("serve echo.Echo --authorize FILE", 16 * MIB),
    ("serve echo.Echo --console --console-token-file FILE", 16 * MIB),
    ("serve echo.Echo --web-authority FILE", 16 * MIB),
    ("nodes --cert FILE", 16 * MIB),
    ("nodes --cert me.pem --key FILE", 16 * MIB),
    ("nodes --cert me.pem --authority FILE", 16 * MIB),
    ("up --procfile FILE", MIB),
    ("up --env FILE", MIB),
    ("call echo.Echo/Say @FILE", 16 * MIB),
    ("call tls://SERVER/say --server-ca FILE", 16 * MIB),
    ("gateway 0 --gateway-allow * --tokens FILE", 64 * MIB),
    ("gateway 0 --gateway-allow * --jwt-issuer me --jwt-audience you --jwt-keys FILE", 64 * MIB),
    ("gateway 0 --gateway-allow * --gateway-cert FILE --gateway-key FILE", 16 * MIB),
    ("gateway 0 --gateway-allow * --gateway-contracts FILE", 256 * MIB),
    ("contract show --from FILE", 256 * MIB),
    ("expose http://SERVER --as web --routes FILE", 16 * MIB),
    ("expose http://SERVER --as web --openapi-file FILE", 128 * MIB),
    ("import grpc://SERVER --proto FILE", 16 * MIB),
    ("import grpc://SERVER --server-token FILE", 16 * KIB),
    ("import grpcs://SERVER --server-ca FILE", 16 * MIB),
    ("demo FILE", 256 * MIB),
];

/// A host with the other files that the commands need, and a port that never answers.
struct Site {
    host: Host,
    server: TcpListener,
}

impl Site {
    async fn new() -> Self {
        let host = Host::new();
        let issuer = Host::new();
        issuer.json(&["ca", "init", "--mesh", "prod"]).await;
        issuer.json(&["ca", "issue", "me", "--client", "--out", host.path().to_str().unwrap()]).await;
        fs::write(host.path().join("Procfile"), "web: true\n").unwrap();
        Self { host, server: TcpListener::bind("127.0.0.1:0").unwrap() }
    }

    async fn assert_refused(&self, command: &str, file: &str, reason: &str) {
        let server = self.server.local_addr().unwrap().to_string();
        let command = command.replace("FILE", file).replace("SERVER", &server);
        let run = self.host.run(&command.split(' ').collect::<Vec<_>>()).await;
        assert!(matches!(run.code, 1 | 2) && run.stderr.contains(reason), "{command}: {run:?}");
    }
}

#[tokio::test]
async fn an_endless_file_is_refused_with_its_limit() {
    let site = Site::new().await;
    symlink("/dev/zero", site.host.path().join("backup.json")).unwrap();
    let others = [("import grpc://SERVER --descriptor-set FILE", 16 * MIB), ("restore .", 16 * MIB)];
    for (command, limit) in TEXT_FILES.into_iter().chain(others) {
        site.assert_refused(command, "/dev/zero", &format!("more than {limit} bytes")).await;
    }
    site.assert_refused("mailbox send ada --file FILE", "/dev/zero", "more than 4 MiB").await;
    site.assert_refused("mailbox import --check FILE", "/dev/zero", "line 1: it is not UTF-8").await;
    let run = site.host.run_with_input(&["join", "-"], &"x".repeat(64 * KIB + 1)).await;
    assert!(run.code == 1 && run.stderr.contains("more than 65536 bytes"), "{run:?}");
}

#[tokio::test]
async fn utf16_without_a_byte_order_mark_is_refused() {
    let site = Site::new().await;
    let saved: Vec<_> = "# nothing yet\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(site.host.path().join("unmarked"), saved).unwrap();
    for (command, _limit) in TEXT_FILES {
        site.assert_refused(command, "unmarked", "save it as UTF-8").await;
    }
}

#[tokio::test]
async fn a_file_may_be_a_pipe() {
    let check = ["policy", "check", "--offline", "/dev/stdin"];
    let run = Host::new().run_with_input(&check, "\u{feff}audit = true\r\n").await;
    assert_eq!(run.code, 0, "{run:?}");
}
