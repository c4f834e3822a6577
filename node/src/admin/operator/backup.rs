//! The `Backup` service: exports the fleet's secrets and the nodes' key files, sealed, and restores them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use causeway_control::{MeshKeys, on_disk};
use causeway_proto::id::NodeId;
use causeway_rpc::policy::{CERTIFICATE_ITEM, MESSAGE_LEN_MAX, POLICY_ITEM, SETUP_ITEM, SETUP_VERSION};
use causeway_rpc::wire::backup::backup_client::BackupClient;
use causeway_rpc::wire::backup::backup_server::{Backup, BackupServer};
use causeway_rpc::wire::backup::{ExportRequest, Exported, Item, Restoration, RestoreRequest, Restored, Setup};
use causeway_rpc::wire::policy::{Content, Draft, Missing};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::policy::{check_removals, sort_out};
use super::server::Caller;
use super::{OperatorParts, audit, caller_with_signer};
use crate::admin::fanout::{BULK, OtherNodes};
use crate::admin::policy::Enforcer;
use crate::ingress::derp::config::is_read_only;
use crate::server::certificates::self_signed;

/// The keys that a node generates itself, and that its clients pin.
#[derive(Debug)]
pub(crate) struct KeyFiles {
    /// The self-signed certificate's file, and the names that it must cover.
    pub(crate) certificate: Option<(PathBuf, Vec<String>)>,
    pub(crate) relay_key: PathBuf,
    pub(crate) server_key: Option<PathBuf>,
    /// The file that is used instead if `server_key` is read-only.
    pub(crate) server_key_stand_in: PathBuf,
    /// The key that seals these files on a node without a mesh key.
    pub(crate) standalone_key: Option<PathBuf>,
    /// Cancelled once a file has been replaced. The node then restarts.
    pub(crate) replaced: CancellationToken,
}

impl KeyFiles {
    fn by_kind(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let certificate = self.certificate.as_ref().map(|(file, _)| file);
        let all =
            [(CERTIFICATE_ITEM, certificate), ("relay key", Some(&self.relay_key)), ("server key", self.server_key.as_ref())];
        all.into_iter().filter_map(|(kind, file)| Some((kind, file?)))
    }

    /// Replaces a key file, and keeps the old one beside it. Returns whether it has changed. Blocks.
    fn replace(&self, kind: &str, value: &[u8]) -> Result<bool, String> {
        // A node that now gets its certificate elsewhere has no use for the old one.
        let Some((_, file)) = self.by_kind().find(|(known, _)| *known == kind) else { return Ok(false) };
        if let (CERTIFICATE_ITEM, Some((_, names))) = (kind, &self.certificate) {
            self_signed::check_names(value, names)?;
        }
        let write = |file: &PathBuf, bytes: &[u8]| {
            atomic_file::replace(file, bytes, Mode::Masked(0o600)).map_err(|error| format!("{}: {error}", file.display()))
        };
        match input::read(file, input::SMALL).map(Zeroizing::new) {
            Ok(old) if **old == *value => return Ok(false),
            Ok(_) if Some(file) == self.server_key.as_ref() && is_read_only(file) => {
                return write(&self.server_key_stand_in, value).map(|()| true);
            }
            Ok(old) => write(&file.with_added_extension("old"), &old)?,
            Err(_) => {}
        }
        write(file, value).map(|()| true)
    }
}

/// Reads the node's configuration. Blocks.
pub(crate) type ReadConfig = Arc<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct BackupService {
    pub(crate) read_config: ReadConfig,
    pub(crate) mesh_keys: MeshKeys,
    pub(crate) files: Arc<KeyFiles>,
    pub(crate) others: OtherNodes,
}

impl BackupService {
    /// The gRPC service. On the mesh port, it answers for this node only.
    pub(crate) fn server(self, parts: Arc<OperatorParts>, is_mesh: bool) -> BackupServer<Serving> {
        let Self { read_config, mesh_keys, files, others } = self;
        BackupServer::new(Serving { read_config, mesh_keys, files, others, parts, is_mesh })
            .max_decoding_message_size(MESSAGE_LEN_MAX)
    }
}

pub(crate) struct Serving {
    read_config: ReadConfig,
    mesh_keys: MeshKeys,
    files: Arc<KeyFiles>,
    others: OtherNodes,
    parts: Arc<OperatorParts>,
    is_mesh: bool,
}

impl Serving {
    fn export_files(&self, with_setup: bool) -> Exported {
        let mut exported = Exported::default();
        for (kind, file) in self.files.by_kind() {
            match on_disk(|| input::read(file, input::SMALL)).map(Zeroizing::new) {
                Ok(value) => exported.items.push(self.parts.admin.seal_item(kind, &value)),
                Err(error) if error.kind() == io::ErrorKind::NotFound && *file == self.files.relay_key => {}
                Err(error) => {
                    exported.missing.push(Missing { node: self.parts.name_of(""), why: format!("{}: {error}", file.display()) })
                }
            }
        }
        if with_setup {
            exported.items.push(self.export_setup());
        }
        exported
    }

    fn export_setup(&self) -> Item {
        let nodes = self.others.all();
        let members = nodes.iter().filter(|node| node.id() == nodes.own() || node.admitted && !self.is_mesh);
        let setup = Setup {
            version: SETUP_VERSION,
            config: on_disk(&*self.read_config).unwrap_or_default(),
            members: members.map(|node| node.record.clone()).collect(),
        };
        self.parts.admin.seal_item(SETUP_ITEM, &setup.encode_to_vec())
    }

    /// Exports the mesh keys, but only over the Unix socket. Only root and the node's user can open the socket, and
    /// both can read the key files.
    fn export_keys(&self, caller: &Caller) -> Result<Vec<String>, Status> {
        let keys = if !caller.local {
            Err(
                "the operator port never reveals the mesh key: take the backup on the server or with --ssh, or add --mesh-key-file or --without-key",
            )
        } else if self.parts.status.cluster_with_findings().0.signed_changes {
            Err("a fleet that requires signed changes does not reveal its mesh key: add --mesh-key-file or --without-key")
        } else {
            let (key, next) = self.mesh_keys.given();
            Ok(std::iter::once(key).chain(next).map(|key| key.expose_hex()).collect())
        };
        audit::record(caller, "export_mesh_key", "for a backup", keys).map_err(Status::failed_precondition)
    }

    fn unseal(&self, restoration: &Restoration) -> Result<Vec<Zeroizing<Vec<u8>>>, Status> {
        self.parts
            .admin
            .unseal_items(restoration)
            .ok_or_else(|| Status::data_loss("it was sealed with another key, or is damaged"))
    }

    fn restore_files(&self, RestoreRequest { restoration, signed }: RestoreRequest, from: NodeId) -> Result<Restored, Status> {
        if self.files.replaced.is_cancelled() {
            return Err(Status::unavailable("it has not restarted yet"));
        }
        let (restoration, mut replaced) = (restoration.unwrap_or_default(), Vec::new());
        self.parts.admin.signed(signed).authorise_restoration(&restoration, from)?;
        let name = self.parts.name_of("");
        let mut items = restoration.items.iter().zip(self.unseal(&restoration)?).filter(|(item, _)| item.node == name);
        let done = items.try_for_each(|(item, value)| {
            on_disk(|| self.files.replace(&item.kind, &value)).map(|is_new| replaced.extend(is_new.then(|| item.kind.clone())))
        });
        if !replaced.is_empty() {
            self.files.replaced.cancel();
        }
        done.map(|()| Restored { replaced, kept_out: 0 }).map_err(Status::failed_precondition)
    }

    /// Refuses a policy that this release cannot use, that would admit every client although the current policy does not, or
    /// that would undo a removal. Returns how many removed keys and apps the leader will add to its deny lists.
    async fn check_policy(&self, encoded: &[u8]) -> Result<u64, Status> {
        let (Some(enforcer), Ok(content)) = (self.parts.handles.get::<Arc<Enforcer>>(), Content::decode(encoded)) else {
            return Err(Status::invalid_argument("this node cannot read it"));
        };
        let draft = Draft { base: enforcer.store.number(), content: Some(content), keep_removals: true, ..Draft::default() };
        let resolution = on_disk(|| enforcer.store.resolve(&draft))?;
        match enforcer.preview(resolution.content.clone()).await {
            effect if !effect.invalid.is_empty() => Err(Status::failed_precondition(effect.invalid)),
            effect if effect.opens && enforcer.store.number() > 0 => Err(Status::failed_precondition(
                "it would open the relay to everybody; if you want that, first apply a policy with an empty [admission]",
            )),
            _ => check_removals(&self.parts, &draft, &resolution).map(|()| resolution.kept_out.len() as u64),
        }
    }

    /// Restores the items of the node of this name, or of the fleet if that is empty.
    async fn restore_at(&self, node: &str, request: RestoreRequest) -> Result<Restored, Status> {
        if node.is_empty() {
            let (restoration, mut kept_out) = (request.restoration.unwrap_or_default(), 0);
            for (_, value) in restoration
                .items
                .iter()
                .zip(self.unseal(&restoration)?)
                .filter(|(item, _)| item.kind == POLICY_ITEM)
                .collect::<Vec<_>>()
            {
                kept_out += self.check_policy(&value).await?;
            }
            self.parts.admin.signed(request.signed).restore(restoration).await?;
            return Ok(Restored { kept_out, ..Restored::default() });
        }
        let (own, nodes) = (self.parts.status.own(), self.others.all());
        if node == self.parts.name_of("") {
            return self.restore_files(request, own);
        }
        let target = nodes.others().find(|other| other.record.name == node && other.admitted && self.others.is_up(other));
        let channel = target.and_then(|target| self.others.peers.channel(target.id(), BULK.0).ok());
        let mut client = BackupClient::new(channel.ok_or_else(|| Status::not_found("no running member has this name"))?);
        let answer = tokio::time::timeout(BULK.1, client.restore(request)).await.map_err(|_| Status::unavailable("timed out"))?;
        answer.map(Response::into_inner).map_err(|status| Status::new(status.code(), status.message()))
    }
}

impl Backup for Serving {
    async fn export(&self, request: Request<ExportRequest>) -> Result<Response<Exported>, Status> {
        let ExportRequest { with_setups, with_keys } = *request.get_ref();
        if self.is_mesh {
            return self.others.member_behind(&request).map(|_| Response::new(self.export_files(with_setups)));
        }
        let caller = Caller::of(&request);
        let mesh_keys = if with_keys { self.export_keys(&caller)? } else { Vec::new() };
        let ask =
            |_, channel| async move { BackupClient::new(channel).export(ExportRequest { with_setups, with_keys: false }).await };
        let (answered, missing) = sort_out(self.others.ask_members(BULK, ask).await);
        let key_file = self.files.standalone_key.as_ref().map(|file| file.display().to_string()).unwrap_or_default();
        let mut all = Exported { items: Vec::new(), missing, key_file, mesh_keys };
        for part in [self.parts.admin.export(), self.export_files(with_setups)]
            .into_iter()
            .chain(answered.into_iter().map(|(_, part)| part))
        {
            all.items.extend(part.items);
            all.missing.extend(part.missing);
        }
        let details = format!("items={} missing={}", all.items.len(), all.missing.len());
        audit::record(&caller, "export_backup", &details, Ok(Response::new(all)))
    }

    async fn restore(&self, request: Request<RestoreRequest>) -> Result<Response<Restored>, Status> {
        if self.is_mesh {
            let from = self.others.member_behind(&request)?;
            return self.restore_files(request.into_inner(), from).map(Response::new);
        }
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        let first = request.get_ref().restoration.as_ref().and_then(|restoration| restoration.items.first()).cloned();
        let first = first.ok_or_else(|| Status::invalid_argument("field restoration: has no item"))?;
        let restored = self.restore_at(&first.node, request.into_inner()).await?;
        let what = if first.node.is_empty() { first.kind } else { restored.replaced.join(", ") };
        if what.is_empty() {
            return Ok(Response::new(restored));
        }
        audit::record_for(&first.node, &caller, "restore_backup", &what, Ok(Response::new(restored)))
    }
}
