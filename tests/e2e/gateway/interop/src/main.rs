//! Serves `grpc.testing.TestService` on one node, with a gateway on another. Prints the gateway's address,
//! and exits when its standard input closes.
//!
//! If the program is given arguments, it parses them as the flags of `qmesh gateway`. It then runs as a
//! single node of a mesh, and also serves `tests.Mirror`.

#[cfg(has_protos)]
mod mirror;
#[cfg(has_protos)]
mod orca;
#[cfg(has_protos)]
mod service;

// Otherwise cargo warns of an unused dependency.
#[cfg(not(has_protos))]
use qmesh_gateway as _;

#[cfg(not(has_protos))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!(
        "this program was built without its .proto files: install the package grpc-proto, and build again"
    )
}

#[cfg(has_protos)]
fn main() -> anyhow::Result<std::process::ExitCode> {
    if std::env::args_os().len() == 1 {
        return serve_behind_gateway().map(|()| std::process::ExitCode::SUCCESS);
    }
    Ok(qmesh_gateway::run(|node| {
        let interop = service::Interop(orca::Load::default());
        let node = node.serve(service::TestServiceServer::new(move || interop.clone()));
        node.serve(mirror::MirrorServer::new(|| mirror::MirrorService))
    }))
}

#[cfg(has_protos)]
#[tokio::main(flavor = "current_thread")]
async fn serve_behind_gateway() -> anyhow::Result<()> {
    use qmesh::{Authority, Identity, MemoryNetwork, Node};
    use qmesh_gateway::{Callers, Gateway};

    let (authority, network) = (Authority::ephemeral("interop")?, MemoryNetwork::new(1));
    let node = |name| Node::builder(name).identity(Identity::issued_by(&authority)).memory(&network);
    let load = orca::Load::default();
    let interop = service::Interop(load.clone());
    let server = node("server").serve(service::TestServiceServer::new(move || interop.clone()));
    let server = server.serve(orca::OpenRcaServiceServer::new(move || load.clone())).start().await?;
    let edge = node("edge").seed(server.addresses()[0].clone()).start().await?;
    edge.describe("grpc.testing.TestService").await?;

    let gateway = Gateway::new(Callers::new()).trust_loopback();
    let port = gateway.listen(&edge, ([127, 0, 0, 1], 0).into()).await?;
    println!("{}", port.address());
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}
