//! An enum with the variants `Ok` and `Err` can replace an alias of `Result` in a rolling upgrade.

use qmesh::prelude::*;
use qmesh_tests::TestMesh;

use super::{SERDE_CODECS, cbor::CBOR};

macro_rules! contract {
    () => {
        #[qmesh::service(name = "tests.Api")]
        pub(super) trait Api {
            async fn echo(&self, result: ApiResult<u64>) -> ApiResult<u64>;
        }

        pub(super) struct Echo;

        impl Api for Echo {
            async fn echo(&self, result: ApiResult<u64>) -> ApiResult<u64> {
                result
            }
        }
    };
}

mod old {
    /// Has the signature and the encoding of `type ApiResult<T> = Result<T, String>`, which no longer compiles.
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(transparent)]
    pub(super) struct ApiResult<T>(pub(super) Result<T, String>);

    contract!();
}

mod new {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    pub(super) enum ApiResult<T> {
        Ok(T),
        Err(String),
    }

    contract!();
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_the_alias_understands_a_service_with_the_enum() {
    let server = new::ApiServer::new(|| new::Echo).codec(CBOR);
    let nodes = TestMesh::new().host_and_guest(|host| host.serve(server)).await;
    for codec in SERDE_CODECS {
        let api = nodes[1].client::<old::ApiClient>().with_codec(codec);
        for result in [Ok(7), Err("no".to_owned())] {
            assert_eq!(api.echo(old::ApiResult(result.clone())).await, Ok(old::ApiResult(result)));
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_the_enum_understands_a_service_with_the_alias() {
    let server = old::ApiServer::new(|| old::Echo).codec(CBOR);
    let nodes = TestMesh::new().host_and_guest(|host| host.serve(server)).await;
    for codec in SERDE_CODECS {
        let api = nodes[1].client::<new::ApiClient>().with_codec(codec);
        for result in [|| new::ApiResult::Ok(7), || new::ApiResult::Err("no".to_owned())] {
            assert_eq!(api.echo(result()).await, Ok(result()));
        }
    }
    TestMesh::shut_down(nodes).await;
}
