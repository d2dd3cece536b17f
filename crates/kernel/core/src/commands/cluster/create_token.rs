//! Creates a join token.

use fleet_types::{
    TokenId,
    limits::{TOKEN_TTL_MS_MAX, TOKEN_USES_MAX, TOKENS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{JoinToken, Role},
    rejection::Rejection,
    state::State,
};

/// Creates a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateToken {
    /// Public id of the token.
    pub token: TokenId,
    /// SHA-256 of its secret.
    pub secret_sha256: [u8; 32],
    /// Highest role that an admitted node gets.
    pub role: Role,
    /// Lifetime, in milliseconds.
    pub ttl_ms: u64,
    /// Number of nodes that it may admit.
    pub uses: u32,
}

impl Apply for CreateToken {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, at, .. } = context;
        let ttl_fits = (1_000..=TOKEN_TTL_MS_MAX).contains(&self.ttl_ms);
        if !ttl_fits || !(1..=TOKEN_USES_MAX).contains(&self.uses) {
            return Err(Rejection::TokenTerms);
        }
        if state.tokens().contains_key(&self.token) {
            return Err(Rejection::TokenExists(self.token.clone()));
        }
        let spent: alloc::vec::Vec<_> = state
            .tokens()
            .values()
            .filter(|token| token.expires < at)
            .map(|token| token.id.clone())
            .collect();
        if state.tokens().len() - spent.len() >= TOKENS_MAX {
            return Err(Rejection::LimitReached { what: "join tokens", limit: TOKENS_MAX });
        }
        for token in spent {
            state.remove_token(&token);
        }
        state.put_token(JoinToken {
            id: self.token.clone(),
            secret_sha256: self.secret_sha256,
            role: self.role,
            expires: at.plus_ms(self.ttl_ms),
            uses_left: self.uses,
            created: at,
            revision,
        });
        Ok(Outcome::Done(revision))
    }
}
