//! Script commands for the keys of encryption at rest.

use scp_model::{
    Actor, Command, Digest, ProjectId, PublicKey,
    command::{AddProjectKey, DealSecret, ReplaceAuthority, SealSecrets, SetRecoveryKey},
    database::Encryption,
    encryption::{
        keys::{Dealing, ProjectKey, Wrapped, WrappedSecret},
        secret,
    },
};

use super::{Line, World};

fn list<'a>(line: &Line<'a>, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    line.settings.get(key).copied().unwrap_or_default().split(',').filter(|it| !it.is_empty())
}

fn recovery_key(word: &str) -> PublicKey {
    PublicKey([word.as_bytes()[0]; 32])
}

/// Parses `encrypted=yes`, `encrypted=converted` or `encrypted=wrapped`.
pub fn encryption(line: &Line<'_>) -> Encryption {
    match line.setting("encrypted") {
        None => Encryption::Off,
        Some("converted") => Encryption::Converted,
        Some("wrapped") => Encryption::Wrapped(WrappedSecret::new(&Wrapped(vec![7; 60])).expect("60 bytes")),
        Some(_) => Encryption::FromCreation,
    }
}

/// Parses `recovery-key x replaces=y`, `deal 2 holders=a,b threshold=1 code=x former=1`, `project-key default generation=2`.
pub fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    let wrapped = || Wrapped(vec![7; 60]);
    Some(match line.verb {
        "recovery-key" => {
            let (key, replaces) = (recovery_key(line.subject(0)), line.setting("replaces").map(recovery_key));
            (Command::SetRecoveryKey(SetRecoveryKey { key, replaces }), root)
        }
        "deal" => {
            let dealing = Dealing {
                generation: line.subject(0).parse().expect("a generation"),
                check: Digest([1; 32]),
                threshold: u8::try_from(line.number("threshold").unwrap_or(1)).expect("a few"),
                holders: list(line, "holders").map(|name| (world.node(name), Digest([2; 32]))).collect(),
                recovery_key: recovery_key(line.setting("code").unwrap_or("x")),
                sealed: wrapped(),
                former: list(line, "former")
                    .map(|it| (it.parse().expect("a generation"), wrapped()))
                    .collect(),
            };

            let dealer = world.node("a");
            (Command::DealSecret(Box::new(DealSecret { dealer, dealing })), Actor::Node(dealer))
        }
        "project-key" => {
            let (node, project) =
                (world.node("a"), ProjectId::from_u128(world.number("project", line.subject(0))));
            let key = ProjectKey { generation: line.number("generation").unwrap_or(1), wrapped: wrapped() };
            (Command::AddProjectKey(AddProjectKey { node, project, key }), Actor::Node(node))
        }
        "seal" => (seal(world, line), Actor::Leader(world.node("a"))),
        "replace-authority" => {
            let present =
                world.state.city.as_ref().map(|city| city.ca_certificate.clone()).unwrap_or_default();

            let replace = ReplaceAuthority {
                replaces: line.setting("replaces").map_or(present, str::to_owned),
                certificate: line.subject(0).to_owned(),
                cross_certificate: format!("leads to {}", line.subject(0)),
                key_sealed: vec![7; 60],
                stolen: line.setting("stolen").map(|name| world.node(name)),
            };
            (Command::ReplaceAuthority(Box::new(replace)), root)
        }
        _ => return None,
    })
}

/// Parses `seal`, which encrypts the secrets of the first record that has any in cleartext. `basis=9`
/// overrides the record's expected version, and `count=1` its number of secrets.
fn seal(world: &World, line: &Line<'_>) -> Command {
    let holder = world.state.holders_of_clear_secrets().next().expect("a secret is clear");
    let clear = world.state.clear_secrets_of(&holder);

    // A fake sealed value has the real length: the base64 of a nonce, the value and a tag.
    let sealed =
        |plain: &&[u8]| secret::PREFIX.to_owned() + &"A".repeat(((plain.len() + 28) * 4).div_ceil(3));
    Command::SealSecrets(Box::new(SealSecrets {
        basis: line.number("basis").unwrap_or(world.state.secrets_basis(&holder)),
        count: line.number("count").unwrap_or(clear.len() as u64),
        sealed: clear.iter().map(sealed).collect(),
        holder,
    }))
}
