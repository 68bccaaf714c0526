//! Script commands for API tokens, sessions, second factors and the directory.

use scp_model::{
    ApiTokenId, Command, Digest, ProjectId, SessionId, UserId,
    command::*,
    tenancy::{
        TokenLimits, TotpSecret,
        directory::{self, Assignment, Blob, Credential, Entry, EntryKey, GroupMember, Holder},
    },
};

use super::{Line, World, users::project_role, words::own_name};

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
        "resume-api-token" => {
            let id = ApiTokenId::from_u128(world.number("api_token", line.subject(0)));
            Command::ResumeApiToken(ResumeApiToken { id })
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
            recovery_codes: (0..line.number("recovery-codes").unwrap_or(0)).map(recovery_code).collect(),
            step: line.number("step").unwrap_or(0),
            session: None,
        }),
        "use-code" => Command::UseSecondFactor(UseSecondFactor {
            user: UserId::from_u128(world.number("user", line.subject(0))),
            code: match line.number("recovery") {
                Some(number) => UsedCode::Recovery(recovery_code(number)),
                None => line.number("step").map_or(UsedCode::Wrong, UsedCode::Step),
            },
        }),
        "register" | "unregister" => {
            let (key, entry) = entry(world, line);
            let entry = (line.verb == "register").then_some(entry);
            Command::ChangeDirectory(Box::new(ChangeDirectory {
                key,
                version: line.number("version"),
                entry,
            }))
        }
        _ => return None,
    })
}

fn recovery_code(number: u64) -> Digest {
    Digest([u8::try_from(number).expect("a few"); 32])
}

/// Parses `KIND ID` and its settings into an entry of the identity directory, such as a domain, role or group.
fn entry(world: &mut World, line: &Line<'_>) -> (EntryKey, Entry) {
    let id = line.subject(1);
    let text = |key| line.setting(key).unwrap_or(id).to_owned();
    let user_id = UserId::from_u128(world.number("user", line.setting("user").unwrap_or("root")));

    let project_id =
        ProjectId::from_u128(world.number("project", line.setting("project").unwrap_or("default")));
    let (name, description) = (text("name"), None);
    let entry = match line.subject(0) {
        "domain" => Entry::Domain(directory::Domain { name, description, enabled: true }),
        "role" => Entry::Role(directory::ExtraRole { name, description }),
        "group" => {
            Entry::Group(directory::Group { name, description, domain_id: text("domain"), project_id: None })
        }
        "region" => {
            let parent_region_id = line.setting("parent").map(str::to_owned);
            Entry::Region(directory::Region { description, parent_region_id })
        }
        "credential" => {
            let blob = Blob((0..line.number("bytes").unwrap_or(1)).map(|_| 'x').collect());
            Entry::Credential(Credential { r#type: name, user_id, project_id: Some(project_id), blob })
        }
        "membership" => {
            let membership = GroupMember { group_id: id.to_owned(), user_id };
            return (membership.key(), Entry::Membership(membership));
        }
        "assignment" => {
            let holder =
                line.setting("group").map_or(Holder::User(user_id), |id| Holder::Group(id.to_owned()));
            let assignment = Assignment { project_id, holder, role_id: id.to_owned() };
            return (assignment.key(), Entry::Assignment(assignment));
        }
        other => panic!("scripts have no directory entry of the kind {other}"),
    };

    (entry.kind().key(id), entry)
}
