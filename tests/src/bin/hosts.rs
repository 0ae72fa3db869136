//! Runs three hosts, each in its own network namespace, while links are partitioned, UDP is blocked, an
//! address changes, a certificate is revoked and a process is killed. Exits with an error if a check fails.

use std::process::ExitCode;

use anyhow::bail;
use qmesh_tests::hosts;

const USAGE: &str = "\
Runs three hosts of a mesh in network namespaces, and prints how long they take to notice and to recover.

    hosts

Exit code 75 means that something did not hold while the machine itself paused. Run it again then.

It needs root, `ip` (iproute2), `nft` (nftables), `unshare` and `mount` (util-linux), and the binary `qmesh` in its own
folder: cargo build, then target/debug/hosts.";

/// The exit code for a check that failed while the machine was paused: `EX_TEMPFAIL` of BSD's sysexits.h.
const EXIT_INCONCLUSIVE: u8 = 75;

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => Err(hosts::enter()),
        [hosts::INSIDE] => match hosts::run().await {
            Err(error) if error.is::<hosts::Disturbed>() => {
                eprintln!("{error:#}");
                Ok(ExitCode::from(EXIT_INCONCLUSIVE))
            }
            result => result.map(|()| ExitCode::SUCCESS),
        },
        _ => bail!("{USAGE}"),
    }
}
