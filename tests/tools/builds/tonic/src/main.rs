//! The cart of "Your first service", served by tonic with mutual TLS.

use std::{error::Error, fs};

use tokio::sync::Mutex;
use tonic::{
    Request, Response, Status,
    transport::{Certificate, Identity, Server, ServerTlsConfig},
};

tonic::include_proto!("shop");

#[derive(Default)]
struct Basket(Mutex<Vec<Item>>);

#[tonic::async_trait]
impl cart_server::Cart for Basket {
    async fn add_item(&self, item: Request<Item>) -> Result<Response<Number>, Status> {
        let mut items = self.0.lock().await;
        items.push(item.into_inner());
        Ok(Response::new(Number { value: items.len() as i64 }))
    }

    async fn total(&self, _: Request<Nothing>) -> Result<Response<Number>, Status> {
        Ok(Response::new(Number { value: self.0.lock().await.iter().map(|item| item.cents).sum() }))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let identity = Identity::from_pem(fs::read("cert.pem")?, fs::read("key.pem")?);
    let clients = Certificate::from_pem(fs::read("ca.pem")?);
    let mut server =
        Server::builder().tls_config(ServerTlsConfig::new().identity(identity).client_ca_root(clients))?;
    server
        .add_service(cart_server::CartServer::new(Basket::default()))
        .serve("127.0.0.1:50051".parse()?)
        .await?;
    Ok(())
}
