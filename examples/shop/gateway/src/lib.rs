//! The shop's public HTTP API, which forwards requests to the customers and their checkouts.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, put},
};
use contracts::{Article, Basket, CHECKOUT, CustomerClient, Order, ShopError, StockClient};
use qmesh::{Code, prelude::*};
use qmesh_workflows::WorkflowError;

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
    let run = CHECKOUT.start(&node, &format!("{name}/{number}"), &name).await?;
    Ok(Json(run.progress().await?))
}

async fn pay(State(node): State<Node>, Path((name, number)): Path<(String, u32)>) -> Answer<Order> {
    let run = CHECKOUT.run(&node, &format!("{name}/{number}"));
    match run.signal("payment", &()).await {
        // A run that has ended rejects signals. Its result tells whether the order is paid.
        Ok(()) | Err(WorkflowError::Rejected(_)) => Ok(Json(run.result().await?)),
        Err(error) => Err(error.into()),
    }
}

async fn find(
    State(node): State<Node>,
    Path((name, number)): Path<(String, u32)>,
) -> Answer<Order> {
    Ok(Json(CHECKOUT.run(&node, &format!("{name}/{number}")).progress().await?))
}

/// Returns a client for this customer's entity.
fn customer(node: &Node, name: &str) -> CustomerClient {
    node.client::<CustomerClient>().by_key(name)
}

/// Converts a failed call into an HTTP response.
pub struct Problem(StatusCode, String);

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, failure.to_string())
    }
}

impl From<CallError<ShopError>> for Problem {
    fn from(error: CallError<ShopError>) -> Self {
        match error {
            CallError::Service(error) => Self(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            CallError::Failed(failure) => failure.into(),
        }
    }
}

impl From<WorkflowError> for Problem {
    fn from(error: WorkflowError) -> Self {
        let status = match &error {
            WorkflowError::Rejected(it) if it.code == Code::NotFound => StatusCode::NOT_FOUND,
            WorkflowError::Call(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        Self(status, error.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}
