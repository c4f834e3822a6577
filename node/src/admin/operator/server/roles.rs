//! The role that each method needs on the operator port. A method that is not listed is denied.

use causeway_control::identity::Role;

/// Whether a method that viewers may call can also make a change when an operator calls it. `GetDrain` can, because it carries
/// the actions of a rollout.
pub(super) fn can_carry_change(method: &str) -> bool {
    method == "/causeway.v1.Operator/GetDrain"
}

/// The role that a method needs. `None` if it may not be called over TLS at all.
pub(super) fn role_needed(method: &str) -> Option<Role> {
    const READS: [&str; 15] = [
        "GetDrain",
        "GetNodeStatus",
        "GetClusterStatus",
        "ListNodes",
        "ListRegions",
        "GetPresence",
        "ListPresence",
        "WatchPresence",
        "CountPresence",
        "GetDerpMap",
        "GetDerpMapSettings",
        "GetQuicpipeStatus",
        "GetRaftStatus",
        "Trace",
        "Ping",
    ];
    match method.strip_prefix('/')?.split_once('/')? {
        ("causeway.v1.Operator", name) if READS.contains(&name) => Some(Role::Viewer),
        (
            "causeway.v1.Operator",
            "InitCluster"
            | "EvictNode"
            | "DrainNode"
            | "UndrainNode"
            | "RaiseFeatureLevel"
            | "RecoverRaft"
            | "RejoinNode"
            | "SetDerpMapSettings"
            | "ReloadConfiguration"
            | "KickTarget"
            | "ChangeTx3Certificates"
            | "ChangeWebhook",
        ) => Some(Role::Operator),
        ("causeway.policy.Policy", "GetPolicy") | ("causeway.backup.Backup", "Export") => Some(Role::Viewer),
        ("causeway.policy.Policy", "ExportRules" | "PlanPolicy" | "ApplyPolicy") => Some(Role::Operator),
        ("causeway.backup.Backup", "Restore") => Some(Role::Operator),
        ("causeway.tokens.Tokens", "ListTokens") => Some(Role::Viewer),
        ("causeway.tokens.Tokens", "ChangeTokens") => Some(Role::Operator),
        ("causeway.tunnels.Tunnels", "GetTunnels") => Some(Role::Viewer),
        ("causeway.tunnels.Tunnels", "ChangeTunnels") => Some(Role::Operator),
        ("causeway.networks.Networks", "FindClients" | "GetUsage" | "GetBudgets" | "GetNamesDigest" | "ListLedgers") => {
            Some(Role::Viewer)
        }
        ("causeway.networks.Networks", "SetNames" | "PutLedger" | "AdmitDoctor") => Some(Role::Operator),
        ("causeway.monitor.Monitor", "GetHealth" | "GetFleet" | "ListClients" | "ListRefusals" | "ListEvents") => {
            Some(Role::Viewer)
        }
        ("grpc.health.v1.Health", "Check" | "Watch" | "List") => Some(Role::Viewer),
        ("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection", "ServerReflectionInfo") => {
            Some(Role::Viewer)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_method_has_a_role_and_only_reads_are_for_viewers() {
        let schema = FileDescriptorSet::decode(causeway_rpc::FILE_DESCRIPTOR_SET).unwrap();
        let services = schema.file.iter().flat_map(|file| &file.service);
        let operator = services.clone().find(|service| service.name() == "Operator").unwrap();
        for method in &operator.method {
            let role = role_needed(&format!("/causeway.v1.Operator/{}", method.name()));
            let changes = [
                "InitCluster",
                "EvictNode",
                "DrainNode",
                "UndrainNode",
                "RaiseFeatureLevel",
                "RecoverRaft",
                "RejoinNode",
                "SetDerpMapSettings",
                "ReloadConfiguration",
                "KickTarget",
                "ChangeTx3Certificates",
                "ChangeWebhook",
            ];
            let wanted = if changes.contains(&method.name()) { Role::Operator } else { Role::Viewer };
            assert_eq!(role, Some(wanted), "{}", method.name());
        }
        for service in services.filter(|service| service.name() != "Operator") {
            for method in &service.method {
                assert_eq!(role_needed(&format!("/causeway.v1.{}/{}", service.name(), method.name())), None);
            }
        }
        assert_eq!(role_needed("/causeway.v1.Operator/Unknown"), None);
        assert_eq!(role_needed("nonsense"), None);
    }
}
