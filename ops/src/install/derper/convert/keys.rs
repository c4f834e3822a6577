//! Converts derper's server key and mesh settings.

use std::path::Path;

use causeway_proto::key::{MeshKey, NodePrivate};
use causeway_secret_file::input;
use serde::Deserialize;

use super::{ConvertError, Work, read};
use crate::install::config::key;

/// Name of the file that keeps the server key.
const SERVER_KEY: &str = "derp-server.key";

impl Work<'_> {
    pub(super) fn server_key(&mut self) -> Result<(), ConvertError> {
        #[derive(Deserialize)]
        struct KeyFile {
            #[serde(rename = "PrivateKey")]
            private_key: String,
        }
        let path = self.host_path(self.flags.given("c").filter(|path| !path.is_empty()).unwrap_or("/var/lib/derper/derper.key"));
        // Clients do not pin the server key, so a container that cannot read root's file starts with a new one.
        if !path.exists() || self.flags.is_in_container && input::open(&path, input::SMALL).is_err() {
            // The node creates this file, and the service may write only to its data directory.
            self.config.set_absolute(key::DERP_SERVER_KEY_FILE, &self.options.data_dir.join(SERVER_KEY));
            self.differs("-c", &format!("cannot read {}: the node generates a key when it first starts", path.display()));
            return Ok(());
        }
        // Discard the parser's error, because it could quote the private key.
        let file: KeyFile = serde_json::from_str(&read(&path, "-c")?)
            .map_err(|_| format!("-c: {}: expected {{\"PrivateKey\":\"privkey:…\"}}", path.display()))?;
        let key: NodePrivate = file.private_key.parse().map_err(|error| format!("-c: {}: {error}", path.display()))?;
        self.secret(key::DERP_SERVER_KEY_FILE, SERVER_KEY, format!("{}\n", key.expose_text()));
        self.kept("c", "derp.server_key_file: the server keeps its key");
        Ok(())
    }

    pub(super) fn mesh(&mut self) -> Result<(), ConvertError> {
        let with: Vec<String> =
            self.flags.text("mesh-with").split(',').filter(|host| !host.is_empty()).map(str::to_owned).collect();
        if let Some(host) = with.iter().find(|host| host.matches('/').count() > 1) {
            return Err(format!("-mesh-with: {host:?} has more than one slash: expected HOST or HOST/DIALHOST").into());
        }
        let Some(key) = self.mesh_key()? else {
            if !with.is_empty() {
                return Err("-mesh-with: needs -mesh-psk-file, as in derper".into());
            }
            return Ok(());
        };
        self.secret(key::DERP_MESH_KEY_FILE, "derp-mesh.key", format!("{}\n", key.expose_hex()));
        self.config.set(key::DERP_MESH_ALLOW, vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()]);
        self.kept("mesh-psk-file", "derp_mesh.key_file");
        self.differs(
            "-mesh-psk-file",
            "derp_mesh.allow accepts the key from any network, like derper: restrict it to the networks of your derpers",
        );
        if !with.is_empty() {
            self.config.set(key::DERP_MESH_WITH, with);
        }
        self.kept("mesh-with", "derp_mesh.with");
        Ok(())
    }

    fn mesh_key(&mut self) -> Result<Option<MeshKey>, ConvertError> {
        if let Some(url) = self.flags.given("secrets-url").filter(|url| !url.is_empty()) {
            let secret = format!("{}/meshkey", self.flags.text("secrets-path-prefix").trim_end_matches('/'));
            return Err(format!(
                "-secrets-url: setec is not supported: save the secret {secret:?} from {url} to a file, and pass that as \
                 -mesh-psk-file instead of the -secrets flags"
            )
            .into());
        }
        for name in ["secrets-path-prefix", "secrets-cache-dir"] {
            self.kept(name, "ignored without -secrets-url, as in derper");
        }
        let home = (self.environment)("HOME").unwrap_or_default();
        let usual = ["/home/derp/keys/derp-mesh.key".to_owned(), format!("{home}/keys/derp-mesh.key")];
        let path = match self.flags.given("mesh-psk-file") {
            Some("") => None,
            Some(path) => Some(path.to_owned()),
            None => usual.into_iter().find(|path| Path::new(path).is_file()),
        };
        let Some(path) = path.map(|path| self.host_path(&path)) else { return Ok(None) };
        let text = read(&path, "-mesh-psk-file")?;
        text.trim().parse().map(Some).map_err(|error| format!("-mesh-psk-file: {}: {error}", path.display()).into())
    }
}
