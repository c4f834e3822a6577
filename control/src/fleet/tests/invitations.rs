//! Changes of an invitation's expiry.

use causeway_rpc::wire::tunnels::Invitation;
use causeway_rpc::wire::tunnels::tunnel_change::Action;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_late_extension_does_not_bring_back_a_revoked_invitation() {
    let fleet = TestFleet::new();
    let node = fleet.try_start(|addr| Config { standalone: true, ..fleet.config("a1", 1, addr) }, None).await.unwrap();
    all_healthy(std::slice::from_ref(&node)).await;
    let admin = &node.handles.admin;
    let ann = |secret: u8| Invitation { name: "ann".to_owned(), secret_hash: vec![secret; 32].into(), expires_at_us: None };
    admin.change_tunnels(&Action::Invite(ann(1))).await.unwrap();
    admin.set_expiry(&ann(1)).await.unwrap();
    for action in [Action::Revoke("ann".to_owned()), Action::Invite(ann(2))] {
        admin.change_tunnels(&action).await.unwrap();
        assert!(admin.set_expiry(&ann(1)).await.unwrap_err().to_string().contains("revoked"));
    }
    node.kill();
}
