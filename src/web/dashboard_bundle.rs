//! Bundles the dashboard's files into one page, which `admin/monitoring/dashboard_page_and_cors.rs` serves.

use std::sync::LazyLock;

use super::inlined_page::InlinedHtmlPage;

/// Styles and scripts, in the same order as in `dashboard/index.html`.
const DASHBOARD_ASSETS: [(&str, &str); 21] = [
    ("base.css", include_str!("base.css")),
    ("dashboard.css", include_str!("dashboard/dashboard.css")),
    ("dom.js", include_str!("dom.js")),
    ("source.js", include_str!("dashboard/source.js")),
    ("token.js", include_str!("dashboard/token.js")),
    ("confirm.js", include_str!("dashboard/confirm.js")),
    ("happenings.js", include_str!("dashboard/happenings.js")),
    ("band.js", include_str!("dashboard/band.js")),
    ("nodes.js", include_str!("dashboard/nodes.js")),
    ("workers.js", include_str!("dashboard/workers.js")),
    ("problems.js", include_str!("dashboard/problems.js")),
    ("deploy.js", include_str!("dashboard/deploy.js")),
    ("chat_figures.js", include_str!("dashboard/chat_figures.js")),
    ("messages.js", include_str!("dashboard/messages.js")),
    ("route.js", include_str!("dashboard/route.js")),
    ("render.js", include_str!("dashboard/render.js")),
    ("tables.js", include_str!("dashboard/tables.js")),
    ("lists.js", include_str!("dashboard/lists.js")),
    ("details.js", include_str!("dashboard/details.js")),
    ("browser.js", include_str!("dashboard/browser.js")),
    ("dashboard.js", include_str!("dashboard/dashboard.js")),
];

pub static DASHBOARD_PAGE: LazyLock<InlinedHtmlPage> =
    LazyLock::new(|| InlinedHtmlPage::new(include_str!("dashboard/index.html"), &DASHBOARD_ASSETS));

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn page_is_self_contained() {
        crate::web::inlined_page::assert_page_self_contained(&super::DASHBOARD_PAGE, &super::DASHBOARD_ASSETS).await;
    }
}
