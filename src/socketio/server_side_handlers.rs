//! The application's handlers for events that other nodes send with `server_side_emit`.

use std::{collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc};

use futures_util::future::{BoxFuture, FutureExt, join_all};
use serde::{Serialize, de::DeserializeOwned};

use crate::peer::PeerResponse;

/// A handler that takes and returns JSON. It returns `None` if the data cannot be parsed.
type ServerSideEmitHandler = Arc<dyn Fn(String) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The handlers, by event name.
#[derive(Clone, Default)]
pub struct ServerSideEmitHandlers(BTreeMap<String, Vec<ServerSideEmitHandler>>);

impl ServerSideEmitHandlers {
    pub fn on<D, A, F, Fut>(&mut self, event: &str, handler: F)
    where
        D: DeserializeOwned,
        A: Serialize,
        F: Fn(D) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = A> + Send + 'static,
    {
        let name = event.to_owned();
        let handler: ServerSideEmitHandler = Arc::new(move |data| match serde_json::from_str(&data) {
            Ok(data) => {
                let response = handler(data);
                async move { serde_json::to_string(&response.await).ok() }.boxed()
            }
            Err(why) => {
                tracing::warn!(
                    event = name, %why,
                    "another node sent an event with data that its handler does not accept"
                );
                std::future::ready(None).boxed()
            }
        });
        self.0.entry(event.to_owned()).or_default().push(handler);
    }

    pub fn append(&mut self, others: Self) {
        for (event, handlers) in others.0 {
            self.0.entry(event).or_default().extend(handlers);
        }
    }

    /// Calls all handlers for another node's event. The first that accepts the event provides the response.
    pub async fn dispatch(&self, event: &str, data: String) -> PeerResponse {
        let Some(handlers) = self.0.get(event) else { return PeerResponse::Unknown };
        // Catch panics, so that the other node learns immediately that there is no result. The panic hook logs them.
        let calls =
            handlers.iter().map(|handler| AssertUnwindSafe(async { handler(data.clone()).await }).catch_unwind());
        let first_response = join_all(calls).await.into_iter().find_map(|outcome| outcome.ok().flatten());
        PeerResponse::ServerSide(first_response)
    }
}
