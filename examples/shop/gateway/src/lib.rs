//! The shop's public HTTP API, which forwards requests to the customer entities.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, put},
};
use contracts::{Article, Basket, CustomerClient, Order, ShopError, StockClient};
use qmesh::prelude::*;

pub fn routes(node: Node) -> Router {
    Router::new()
        .route("/articles", get(articles))
        .route("/{customer}/basket", get(basket))
        .route("/{customer}/basket/{article}", put(fill))
        .route("/{customer}/orders/{number}", get(find).put(order))
        .route("/{customer}/orders/{number}/payment", put(pay))
        .with_state(node)
}

type Answer<T> = Result<Json<T>, Problem>;

async fn articles(State(node): State<Node>) -> Answer<Vec<Article>> {
    Ok(Json(node.client::<StockClient>().articles().await?))
}

async fn basket(State(node): State<Node>, Path(name): Path<String>) -> Answer<Basket> {
    Ok(Json(customer(&node, &name).basket().await?))
}

async fn fill(
    State(node): State<Node>,
    Path((name, article)): Path<(String, String)>,
    Json(pieces): Json<u32>,
) -> Answer<Basket> {
    Ok(Json(customer(&node, &name).put(article, pieces).await?))
}

async fn order(
    State(node): State<Node>,
    Path((name, number)): Path<(String, u32)>,
) -> Answer<Order> {
    Ok(Json(customer(&node, &name).order(number).await?))
}

async fn pay(State(node): State<Node>, Path((name, number)): Path<(String, u32)>) -> Answer<Order> {
    Ok(Json(customer(&node, &name).pay(number).await?))
}

async fn find(
    State(node): State<Node>,
    Path((name, number)): Path<(String, u32)>,
) -> Answer<Order> {
    Ok(Json(customer(&node, &name).find(number).await?))
}

/// Returns a client for this customer's entity.
fn customer(node: &Node, name: &str) -> CustomerClient {
    node.client::<CustomerClient>().by_key(name)
}

/// Converts a failed call into an HTTP response.
pub struct Problem(CallError<ShopError>);

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Self(failure.into())
    }
}

impl From<CallError<ShopError>> for Problem {
    fn from(error: CallError<ShopError>) -> Self {
        Self(error)
    }
}

/// A customer entity forwards the errors of downstream services, so flatten the two layers.
impl From<CallError<CallError<ShopError>>> for Problem {
    fn from(error: CallError<CallError<ShopError>>) -> Self {
        Self(error.flatten())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = match &self.0 {
            CallError::Service(ShopError::NoArticle(_) | ShopError::NoOrder(_)) => {
                StatusCode::NOT_FOUND
            }
            CallError::Service(ShopError::Database(_)) => StatusCode::INTERNAL_SERVER_ERROR,
            CallError::Service(_) => StatusCode::CONFLICT,
            CallError::Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, format!("{}\n", self.0)).into_response()
    }
}
