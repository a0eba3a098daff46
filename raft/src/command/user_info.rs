//! A user's `info` from both of its sources, and the rule for which one other users see.

/// The fields are private, so that nothing reaches a client except through [`UserInfo::visible`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserInfo {
    from_operator: Option<String>,
    /// From the user's token, auth hook response or handshake.
    own: Option<String>,
}

impl UserInfo {
    pub(crate) fn new(from_operator: Option<String>, own: Option<String>) -> Self {
        Self { from_operator, own: own.filter(|info| info != "null") }
    }

    /// The JSON that others see. `shows_own_info` is true if the node has the `user-info` setting.
    pub fn visible(&self, shows_own_info: bool) -> Option<&str> {
        self.from_operator.as_deref().or(self.own.as_deref().filter(|_| shows_own_info))
    }
}
