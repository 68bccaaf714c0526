//! Routes for the tunnels between nodes and their encryption.

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_model::{Command, Subject, command::SetTunnelEncryption, network::tunnel::TunnelEncryption};

use crate::{
    Code,
    body::Body,
    v1::{self, Problem},
    view,
};

pub(crate) async fn show_tunnels(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    call.settings_of(Subject::City, &view::tunnels::of_city(&call.state))
}

pub(crate) async fn set_tunnels(mut call: Call, Body(body): Body<v1::TunnelsChange>) -> Answer {
    call.may(Action::EncryptionManage, Scope::City)?;

    let is_switched_on = body.encrypted && call.state.tunnel_encryption() != TunnelEncryption::On;
    if is_switched_on && let Some(nodes) = view::tunnels::without_wireguard(&call.state) {
        let detail = format!("tunnels cannot be encrypted: there is no WireGuard on {nodes}");
        return Err(Problem::new(Code::WrongState, detail).remedy(view::tunnels::how_to_install()));
    }

    call.commit(Command::SetTunnelEncryption(SetTunnelEncryption { is_on: body.encrypted })).await?;
    call.settings_of(Subject::City, &view::tunnels::of_city(&call.state))
}
