//! The sentences of this crate that reach users.

scp_model::catalogue! {
    share_not_mounted() = "its share is not mounted";
}
