//! Runs three hosts, each in its own network namespace, while links are partitioned, UDP is blocked, an
//! address changes, a certificate is revoked and a process is killed. Exits with an error if a check fails.

use anyhow::bail;
use qmesh_tests::hosts;

const USAGE: &str = "\
Runs three hosts of a mesh in network namespaces, and prints how long they take to notice and to recover.

    hosts

It needs root, `ip` (iproute2), `nft` (nftables), `unshare` and `mount` (util-linux), and the binary `qmesh` in its own
folder: cargo build, then target/debug/hosts.";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => Err(hosts::enter()),
        [hosts::INSIDE] => hosts::run().await,
        _ => bail!("{USAGE}"),
    }
}
