//! Checks the admin API's manual against a real node. Each example must get a response of the documented shape, and
//! every route and metric must be listed.

use std::collections::BTreeSet;

use futures_util::SinkExt;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use crate::{
    harness::http,
    single_node_fixture::{SingleNodeFixture, wait_for_packet},
};

const ADMIN_MANUAL: &str = include_str!("../../src/docs/reference/admin.md");
const METRICS_PAGE: &str = include_str!("../../src/docs/reference/metrics.md");

struct AdminManualExample<'a> {
    method: &'a str,
    path: &'a str,
    body: &'a str,
    response: &'a str,
}

/// Parses the manual's examples, each an HTTP block followed by a JSON block.
fn parse_admin_manual_examples() -> impl Iterator<Item = AdminManualExample<'static>> {
    ADMIN_MANUAL.split("```http\n").skip(1).map(|text| {
        let (request, rest) = text.split_once("```").expect("the request ends");
        let (line, body) = request.split_once('\n').expect("a line");
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let response = rest.trim_start().strip_prefix("```json\n").expect("a response follows");
        let (response, _) = response.split_once("```").expect("the response ends");
        AdminManualExample { method, path, body, response }
    })
}

/// Reduces a value to its keys and leaf types, and a list to its first element. Wherever `value` or `other` has a
/// `null`, so does the result, so that `null` matches anything.
fn json_shape(value: &Value, other: &Value) -> Value {
    match (value, other) {
        (Value::Null, _) | (_, Value::Null) => Value::Null,
        (Value::Object(fields), _) => fields
            .iter()
            .map(|(key, field)| (key.clone(), json_shape(field, other.get(key).unwrap_or(field))))
            .collect(),
        (Value::Array(items), _) => match items.first() {
            Some(first) => json!([json_shape(first, other.get(0).unwrap_or(first))]),
            None => json!([]),
        },
        (Value::String(_), _) => json!("text"),
        (Value::Number(_), _) => json!("number"),
        (Value::Bool(_), _) => json!("true or false"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_manual_example_gets_the_documented_response() {
    let node = SingleNodeFixture::start().await;
    let mut ada = node.connect_client("ada", &["lobby"]).await;
    ada.send(Message::text(r#"421["message",{"room":"lobby","text":"hello"}]"#)).await.expect("sent");
    wait_for_packet(&mut ada, "431[").await;
    let history = node.admin_get_json("/v1/rooms/lobby/messages?limit=1").await;
    let id = history["messages"][0]["id"].as_str().expect("an id");
    let sids = node.admin_get_json("/v1/sids").await;
    let sid = sids["sids"][0]["sid"].as_str().expect("a sid");
    let mut count = 0;
    for AdminManualExample { method, path, body, response } in parse_admin_manual_examples() {
        let path = path.replace("{sid}", sid).replace("{id}", id);
        let (_, text) = http::try_http_request(node.admin, method, &path, http::LOCALHOST_HOST_HEADER, body)
            .await
            .expect("a response");
        let actual: Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{path} is not JSON: {text}"));
        let documented: Value = serde_json::from_str(&response.replace("{sid}", sid)).expect("the page shows JSON");
        assert_eq!(json_shape(&actual, &documented), json_shape(&documented, &actual), "{method} {path}");
        for level in ["/level", "/nodes/0/max_level"].iter().filter_map(|field| documented.pointer(field)) {
            assert_eq!(level, moim_raft::level::KNOWN.max, "{path}: the manual must show the newest level");
        }
        count += 1;
    }
    assert!(count > 10, "{count} examples");
    node.stop().await;
}

/// Returns the code spans in the first column of a page's tables.
fn code_in_first_column(page: &str) -> impl Iterator<Item = &str> {
    page.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn table_of_routes_has_each_route_and_no_success_is_shown_as_an_error() {
    let node = SingleNodeFixture::start().await;
    let document = node.admin_get_json("/openapi.json").await;
    let mut routes = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("methods") {
            routes.insert(format!("{} {path}", method.to_uppercase()));
            // The OpenAPI document uses a route's first example from the manual, so an error example must not come
            // first.
            let example = &operation["responses"]["200"]["content"]["application/json"]["example"];
            assert!(example.get("error").is_none(), "{method} {path}: {example}");
        }
    }
    let table = ADMIN_MANUAL.split("\n## ").find(|section| section.starts_with("All routes")).expect("the table");
    assert_eq!(code_in_first_column(table).map(str::to_owned).collect::<BTreeSet<_>>(), routes);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn page_of_metrics_has_each_metric() {
    let node = SingleNodeFixture::start().await;
    let (_, scraped) = node.try_admin_get("/metrics").await.expect("a response");
    let node_metrics = scraped.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    // Only a node with workers reports these, so take them from the source.
    let worker_source_strings = include_str!("../../src/admin/monitoring/worker_metrics.rs").split('"');
    let is_metric = |name: &&str| name.starts_with("moim_") || name.starts_with("process_");
    let metrics: BTreeSet<_> = node_metrics.chain(worker_source_strings.filter(is_metric)).collect();
    assert_eq!(code_in_first_column(METRICS_PAGE).filter(is_metric).collect::<BTreeSet<_>>(), metrics);
    node.stop().await;
}
