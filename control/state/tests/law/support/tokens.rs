//! Script commands for API tokens, sessions and second factors.

use scp_model::{
    ApiTokenId, Command, Digest, ProjectId, SessionId, UserId,
    command::*,
    tenancy::{TokenLimits, TotpSecret},
};

use super::{
    Line, World,
    words::{own_name, project_role},
};

pub fn command(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "create-api-token" => {
            let expires_at = line.number("for-ms").map(|ms| world.now().plus_ms(ms));
            let project = line.setting("project").map(|it| ProjectId::from_u128(world.number("project", it)));
            let role = line.setting("role").map(project_role);
            let is_read_only = line.setting("read-only").is_some();
            Command::CreateApiToken(Box::new(CreateApiToken {
                id: ApiTokenId::from_u128(world.number("api_token", line.subject(0))),
                user: UserId::from_u128(world.number("user", line.setting("user").unwrap_or("root"))),
                name: own_name(line),
                secret_digest: Digest([7; 32]),
                limits: TokenLimits { project, role, is_read_only },
                expires_at,
            }))
        }
        "revoke-api-token" => {
            let id = ApiTokenId::from_u128(world.number("api_token", line.subject(0)));
            Command::RevokeApiToken(RevokeApiToken { id })
        }
        "use-api-token" => {
            let id = ApiTokenId::from_u128(world.number("api_token", line.subject(0)));
            Command::RecordApiTokenUse(RecordApiTokenUse { id })
        }
        "logout" => Command::EndSession(EndSession {
            user: UserId::from_u128(world.number("user", line.subject(0))),
            session: SessionId::from_u128(line.number("session").unwrap_or(1).into()),
            expires_at: world.now().plus_ms(12 * 3_600_000),
        }),
        "totp" => Command::SetTotp(SetTotp {
            user: UserId::from_u128(world.number("user", line.subject(0))),
            secret: line.number("bytes").map(|count| TotpSecret((0..count).map(|_| 7).collect())),
        }),
        _ => return None,
    })
}
