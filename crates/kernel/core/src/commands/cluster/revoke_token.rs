//! Revokes a join token.

use fleet_types::TokenId;

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    state::State,
};

/// Revokes a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeToken {
    /// The token.
    pub token: TokenId,
}

impl Apply for RevokeToken {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if !state.tokens().contains_key(&self.token) {
            return Err(Rejection::TokenUnknown);
        }
        state.remove_token(&self.token);
        Ok(Outcome::Done(context.revision))
    }
}
