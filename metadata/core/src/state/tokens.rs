//! Tokens that let new peers join.

use super::{Change, State};
use crate::model::{AccessId, Refusal, Token, TokenId};

impl State {
    pub(super) fn create_token(&mut self, token: Token) -> Result<Change, Refusal> {
        if token.uses == 0 || token.expires_ms <= token.created_ms {
            return Err(Refusal::TOKEN);
        }
        if self.ledger_mut().is_none() {
            self.tokens.retain(|_, known| known.expires_ms > token.created_ms);
        }
        self.begin_term(AccessId::JoinToken(token.id), token.expires_ms - token.created_ms, None);
        self.tokens.insert(token.id, token);
        Change::done(Vec::new())
    }

    /// Counts a use of a token at `now_ms`.
    pub(super) fn use_token(&mut self, id: TokenId, now_ms: u64) -> Result<Change, Refusal> {
        let known = self.tokens.get_mut(&id).filter(|token| now_ms < token.expires_ms);
        let token = known.ok_or(Refusal::NoSuchToken)?;
        token.uses -= 1;
        if token.uses == 0 {
            self.forget(&[AccessId::JoinToken(id)].into());
        }
        self.record_use(&[AccessId::JoinToken(id)], now_ms)?;
        Change::done(Vec::new())
    }

    pub(super) fn revoke_token(&mut self, id: TokenId) -> Result<Change, Refusal> {
        self.tokens.get(&id).ok_or(Refusal::NoSuchToken)?;
        self.forget(&[AccessId::JoinToken(id)].into());
        Change::done(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures;
    use crate::model::Command;

    /// Runs a script of `create ID NOW EXPIRY USES`, `use ID NOW` and `revoke ID`.
    #[track_caller]
    fn check(script: &str, expected: Expect) {
        let mut state = State::default();
        state.apply(fixtures::init()).0.unwrap();
        let run = |line: &str| {
            let words: Vec<_> = line.split_whitespace().collect();
            let number = |index: usize| words[index].parse::<u64>().unwrap();
            let id = TokenId(uuid::Uuid::from_u128(number(1).into()));
            let command = match words[0] {
                "create" => {
                    let (created_ms, expires_ms, uses) =
                        (number(2), number(3), u32::try_from(number(4)).unwrap());
                    Command::CreateToken(Token { id, created_ms, expires_ms, uses })
                }
                "use" => Command::UseToken { token: id, now_ms: number(2) },
                _ => Command::RevokeToken(id),
            };
            let before = state.clone();
            let response = state.apply(command).0;
            assert!(response.is_ok() || state == before, "a rejected command changes nothing");
            let outcome =
                response.map_or_else(|refusal| refusal.to_string(), |_| "done".to_owned());
            format!("{line}: {outcome}, {} left", state.tokens.len())
        };
        let lines: Vec<_> = script.split("; ").map(run).collect();
        expected.assert_eq(&lines.join("\n"));
    }

    #[test]
    fn each_use_counts() {
        check(
            "create 1 0 100 2; use 1 50; use 1 99; use 1 99; use 2 0",
            expect![[r#"
            create 1 0 100 2: done, 1 left
            use 1 50: done, 1 left
            use 1 99: done, 0 left
            use 1 99: the token is wrong, used up, revoked or expired; make a new one with 'torusctl token create', 0 left
            use 2 0: the token is wrong, used up, revoked or expired; make a new one with 'torusctl token create', 0 left"#]],
        );
    }

    #[test]
    fn tokens_expire_and_can_be_revoked() {
        check(
            "create 1 0 100 9; use 1 100; create 2 100 200 1; revoke 2; use 2 100; revoke 2",
            expect![[r#"
                create 1 0 100 9: done, 1 left
                use 1 100: the token is wrong, used up, revoked or expired; make a new one with 'torusctl token create', 1 left
                create 2 100 200 1: done, 1 left
                revoke 2: done, 0 left
                use 2 100: the token is wrong, used up, revoked or expired; make a new one with 'torusctl token create', 0 left
                revoke 2: the token is wrong, used up, revoked or expired; make a new one with 'torusctl token create', 0 left"#]],
        );
    }

    #[test]
    fn a_token_must_be_usable() {
        check(
            "create 1 5 5 1; create 1 5 6 0",
            expect![[r#"
            create 1 5 5 1: the token is not valid: it must allow at least one use, and expire in the future, 0 left
            create 1 5 6 0: the token is not valid: it must allow at least one use, and expire in the future, 0 left"#]],
        );
    }
}
