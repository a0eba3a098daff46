//! The built-in chat page, which the client port serves at `/`.

use std::sync::LazyLock;

use axum::response::Response;

use super::{
    chat_client_files::{CLIENT_MODULE, CLIENT_STORE},
    inlined_page::InlinedHtmlPage,
};

/// Styles and scripts, in the same order as in `index.html`.
const CHAT_PAGE_ASSETS: [(&str, &str); 19] = [
    ("base.css", include_str!("base.css")),
    ("chat.css", include_str!("chat.css")),
    ("socket.io.min.js", include_str!("socket.io.min.js")),
    ("dom.js", include_str!("dom.js")),
    ("view.js", include_str!("view.js")),
    ("message_focus.js", include_str!("message_focus.js")),
    ("user.js", include_str!("user.js")),
    ("token.js", include_str!("token.js")),
    ("saved_state.js", include_str!("saved_state.js")),
    ("room.js", include_str!("room.js")),
    ("requests.js", include_str!("requests.js")),
    ("rooms.js", include_str!("rooms.js")),
    ("members.js", include_str!("members.js")),
    ("restarts.js", include_str!("restarts.js")),
    ("chat.js", include_str!("chat.js")),
    ("loss_check.js", include_str!("loss_check.js")),
    ("actions.js", include_str!("actions.js")),
    ("direct.js", include_str!("direct.js")),
    ("receipts.js", include_str!("receipts.js")),
];

static CHAT_PAGE: LazyLock<InlinedHtmlPage> = LazyLock::new(|| {
    let client = module_as_script(CLIENT_MODULE, "createSocket");
    let store = module_as_script(CLIENT_STORE, "createStore");
    let modules = [("moim-client.js", client.as_str()), ("moim-store.js", store.as_str())];
    InlinedHtmlPage::new(include_str!("index.html"), &[&CHAT_PAGE_ASSETS[..], &modules].concat())
});

/// An inlined module cannot be imported, so this turns it into a script that defines one of its exports as a global.
fn module_as_script(module: &str, export: &str) -> String {
    let body = module.replace("\nexport ", "\n");
    format!("const {export} = (() => {{ \"use strict\"; {body}\nreturn {export}; }})();")
}

pub async fn serve_chat_page() -> Response {
    CHAT_PAGE.response("ws: wss:")
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn page_is_self_contained() {
        crate::web::inlined_page::assert_page_self_contained(&super::CHAT_PAGE, &super::CHAT_PAGE_ASSETS).await;
    }
}
