//! Routes for encryption at rest.

use std::time::Duration;

use futures::future::join_all;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
};
use scp_backend::requests::GetKeyStanding;
use scp_model::{Command, command::SetRecoveryKey};

use crate::{body::Body, input::recovery_code::parse_key, v1, view};

/// Timeout for a node's response, which comes from memory.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

async fn shown(call: &Call) -> Answer {
    let mut asked = Vec::new();
    for node in call.state.nodes_up().map(|node| node.id) {
        asked.push(async move {
            Some((node, call.cluster().call(node, GetKeyStanding {}, ANSWERS_WITHIN).await.ok()?))
        });
    }

    let answers = join_all(asked).await.into_iter().flatten().collect();
    call.ok(&view::encryption::of_city(&call.state, &answers))
}

pub(crate) async fn show_encryption(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    shown(&call).await
}

pub(crate) async fn set_recovery_key(mut call: Call, Body(body): Body<v1::RecoveryKeySet>) -> Answer {
    call.may(Action::EncryptionManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let key = invalid.take("recovery_key", parse_key(&body.recovery_key));
    let replaces = invalid.take("replaces", body.replaces.as_deref().map(parse_key).transpose());
    invalid.finish()?;
    call.commit(Command::SetRecoveryKey(SetRecoveryKey { key: valid(key), replaces: valid(replaces) }))
        .await?;
    shown(&call).await
}
