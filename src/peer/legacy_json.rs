//! The JSON encoding that older releases use for admin requests. It is only needed while a cluster contains such a
//! node.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, ser::Error};
use serde_json::value::RawValue;

use super::PeerRequest;

/// A value encoded as JSON, so that later versions can add fields. It is a string in bincode, and is inlined in JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonText(String);

impl JsonText {
    pub fn of(value: &impl Serialize) -> Self {
        // Plain data always encodes. If not, the receiver just fails to parse the empty text.
        Self(serde_json::to_string(value).unwrap_or_default())
    }

    /// Returns `None` if the value is not a `T`, which can happen if it comes from another version.
    pub fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        decode_legacy_json(self.0.as_bytes())
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serde_json::from_str::<&RawValue>(&self.0).map_err(S::Error::custom)?.serialize(serializer)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            Box::<RawValue>::deserialize(deserializer).map(|json| Self(json.get().to_owned()))
        } else {
            String::deserialize(deserializer).map(Self)
        }
    }
}

/// True for the requests that older releases know only in JSON. No later request has that form, so this list is final.
pub fn needs_legacy_json(request: &PeerRequest) -> bool {
    use PeerRequest::{About, Check, Drain, Emit, HandOver, Transport, Undrain, Upgrade};
    matches!(request, About | Transport(_) | Drain { .. } | Undrain | HandOver { .. } | Emit(_) | Upgrade | Check)
}

/// True unless the message starts with a version byte, which is a control character that JSON forbids.
pub fn is_legacy_json(bytes: &[u8]) -> bool {
    let is_version_byte = |byte: &u8| (1..b' ').contains(byte) && !b"\t\n\r".contains(byte);
    !bytes.first().is_some_and(is_version_byte)
}

pub fn encode_legacy_json(message: &impl Serialize) -> Bytes {
    JsonText::of(message).0.into()
}

pub fn decode_legacy_json<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}

#[cfg(test)]
mod tests {
    use moim_raft::command::{SessionEpoch, Sid};
    use serde_json::json;

    use super::*;
    use crate::peer::PeerResponse;

    fn assert_legacy_json_encoding<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(
        message: T,
        json: &str,
    ) {
        assert_eq!(encode_legacy_json(&message), json);
        assert_eq!(decode_legacy_json(json.as_bytes()), Some(message));
    }

    #[test]
    fn requests_have_the_json_of_released_versions() {
        let session = SessionEpoch { sid: Sid::parse("AnnsSession_0001").unwrap(), generation: 2 };
        for (request, json) in [
            (PeerRequest::About, r#""about""#),
            (PeerRequest::Transport(session), r#"{"transport":{"sid":"AnnsSession_0001","generation":2}}"#),
            (PeerRequest::Drain { force: false }, r#"{"drain":{"force":false}}"#),
            (PeerRequest::Undrain, r#""undrain""#),
            (PeerRequest::HandOver { to: Some(7) }, r#"{"hand_over":{"to":7}}"#),
            (PeerRequest::Emit(JsonText::of(&json!({ "event": "a" }))), r#"{"emit":{"event":"a"}}"#),
            (PeerRequest::Upgrade, r#""upgrade""#),
            (PeerRequest::Check, r#""check""#),
        ] {
            assert!(needs_legacy_json(&request), "{json}");
            assert_legacy_json_encoding(request, json);
        }
    }

    #[test]
    fn responses_have_the_json_of_released_versions() {
        assert_legacy_json_encoding(
            PeerResponse::About(JsonText::of(&json!({ "sockets": 3 }))),
            r#"{"about":{"sockets":3}}"#,
        );
        assert_legacy_json_encoding(PeerResponse::Transport(None), r#"{"transport":null}"#);
        assert_legacy_json_encoding(PeerResponse::Done, r#""done""#);
        assert_legacy_json_encoding(PeerResponse::Unavailable("a".into()), r#"{"unavailable":"a"}"#);
        assert_legacy_json_encoding(PeerResponse::Emitted { sockets: 3 }, r#"{"emitted":{"sockets":3}}"#);
        assert_legacy_json_encoding(PeerResponse::NeedsRestart("a".into()), r#"{"needs_restart":"a"}"#);
    }
}
