//! The public futures of `causeway-ops` that wait for a condition can be spawned. An async closure inside one can make it lose `Send`.
#![expect(dead_code, reason = "only has to compile")]

use std::path::Path;
use std::time::Duration;

use causeway_ops::fleet::layout::{FleetDir, NodeDir};
use causeway_ops::fleet::{dev, health, local, members, mesh_key, node, process};
use causeway_ops::{demo, machine};
use causeway_proto::key::MeshKey;

fn is_send(_: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!("never called")
}

fn waits_are_send(nodes: &[health::Asked], fleet: &FleetDir, dir: &NodeDir, key: &MeshKey, wait: Duration) {
    is_send(health::wait_healthy(nodes, wait));
    is_send(health::set_derp_map(nodes, any(), wait));
    is_send(any::<&members::Members>().settle(nodes, wait));
    is_send(members::form(nodes, any(), any()));
    is_send(mesh_key::wait_next_in_use(any(), any()));
    is_send(node::await_ready(dir, any::<&process::Identity>(), wait));
    is_send(local::bear(dir, None, None));
    is_send(local::upgrade(dir, any()));
    is_send(local::change_mesh_key(fleet, key, wait));
    is_send(local::start(fleet, any(), None, wait));
    is_send(local::describe_region(fleet, any()));
    is_send(local::leave(fleet, "", false));
    is_send(local::status(fleet));
    is_send(dev::start_again(fleet, dir));
    is_send(any::<&mut dev::DevFleet>().bring_up());
    is_send(any::<&mut demo::bring_up::DemoFleet>().bring_up());
    is_send(machine::host::settle(any()));
    is_send(machine::host::restart(wait));
    is_send(any::<&machine::fleet::Fleet<'_>>().change_mesh_key(Path::new(""), wait));
    is_send(any::<&machine::ssh::Ssh<'_>>().settle(any()));
}
