//! The action `os-getVNCConsole`. Nova's URL carries a token; the URL returned here is a page of the web console, which needs a login.

use scp_api_core::authorize::{Action, Scope};
use scp_model::vm::Vm;
use serde::Deserialize;
use serde_json::json;

use super::{Fault, Os, Reply, ok, status::Status};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetConsole {
    #[serde(rename = "type")]
    kind: String,
}

pub(super) fn url(os: &Os, vm: &Vm, body: &GetConsole) -> Reply {
    os.may(Action::VmConsole, Scope::Project(vm.spec.project))?;
    if body.kind != "novnc" {
        return Err(Fault::bad_request("Invalid input for os-getVNCConsole.type: use novnc."));
    }
    Status::of(&os.state, vm).allows("get_vnc_console", &["ACTIVE", "PAUSED", "VERIFY_RESIZE"])?;
    ok(&json!({ "console": { "type": "novnc", "url": os.url(&format!("/#/vms/{}/screen", vm.id)) } }))
}
