//! Responds to an unknown URL with a 404 that suggests the closest route.

use http::Uri;
use strsim::normalized_levenshtein;

use crate::admin::{common::request_response::AdminFailure, routes::ROUTES};

/// Words that people commonly try, each with the path segment they mean.
const SYNONYMS: [(&str, &str); 11] = [
    ("status", "cluster"),
    ("info", "cluster"),
    ("raft", "cluster"),
    ("health", "readyz"),
    ("healthz", "readyz"),
    ("sessions", "sids"),
    ("sockets", "sids"),
    ("clients", "sids"),
    ("channels", "rooms"),
    ("history", "messages"),
    ("docs", "openapi.json"),
];
/// Similarity, from 0 to 1, above which a segment counts as a misspelling of another.
const SIMILARITY_MIN: f64 = 0.5;

pub(super) async fn respond_to_unknown_route(uri: Uri) -> AdminFailure {
    let hint = nearest_route(uri.path()).map_or_else(|| ".".to_owned(), |route| format!("; did you mean {route}?"));
    AdminFailure::not_found(format!(
        "there is no such route{hint} The main routes are /v1/cluster, /v1/rooms, /v1/users, /v1/sids and /v1/state, and \
         /openapi.json describes them all"
    ))
}

/// Returns the route whose segments best match the leading segments of `path`.
fn nearest_route(path: &str) -> Option<&'static str> {
    let path = path.to_lowercase();
    let scored = ROUTES.iter().filter_map(|route| Some((match_score(&path, route.path)?, route.path)));
    scored.filter(|(score, _)| *score > 0.0).max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, route)| route)
}

/// Sums the similarities of the segments. `None` if `path` lacks a match for any segment of the route.
fn match_score(path: &str, route: &str) -> Option<f64> {
    let mut typed = segments(path);
    segments(route).map(|segment| similarity(typed.next()?, segment)).sum()
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    segments.skip_while(|segment| ["admin", "api", "v1", "v2"].contains(segment))
}

/// Returns `None` if the segments are too different. A placeholder such as `{room}` matches anything.
fn similarity(typed: &str, segment: &str) -> Option<f64> {
    if segment.starts_with('{') || SYNONYMS.contains(&(typed, segment)) {
        return Some(1.0);
    }
    // The length is checked first, because a path can be long.
    if typed.len() > 2 * segment.len() {
        return None;
    }
    let similarity = normalized_levenshtein(typed, segment);
    (similarity > SIMILARITY_MIN).then_some(similarity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guessed_urls_lead_to_the_intended_route() {
        for (guess, route) in [
            ("/status", Some("/v1/cluster")),
            ("/rooms", Some("/v1/rooms")),
            ("/api/v1/Rooms/", Some("/v1/rooms")),
            ("/v1/room/lobby", Some("/v1/rooms/{room}")),
            ("/v1/rooms/lobby/members", Some("/v1/rooms/{room}")),
            ("/v1/rooms/lobby/history", Some("/v1/rooms/{room}/messages")),
            ("/v1/sessions/abc", Some("/v1/sids/{sid}")),
            ("/v1/metrics", Some("/metrics")),
            ("/v1", None),
            ("/favicon.ico", None),
        ] {
            assert_eq!(nearest_route(guess), route, "{guess}");
        }
    }
}
