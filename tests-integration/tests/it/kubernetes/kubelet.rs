//! A real Kubernetes control plane, and a stand-in for the scheduler, the kubelets and the cluster's DNS.
//!
//! Pod `NAME-N` runs on host N, with host networking.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_control::testing::DnsServer;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::container::{Container, Image, Spec, output_of, strings};
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::metrics::http_get;
use causeway_tests_integration::netns::{self, Host};
use serde_json::{Value, json};

/// How often pods are compared with their containers.
const SYNC_PERIOD: Duration = Duration::from_millis(300);

const KUBECONFIG: &str = "{apiVersion: v1, kind: Config, current-context: test, users: [{name: admin, user: {token: test}}], \
    clusters: [{name: test, cluster: {server: 'https://127.0.0.1:6443', insecure-skip-tls-verify: true}}], \
    contexts: [{name: test, context: {cluster: test, user: admin}}]}";

/// `kubectl exec POD -- …` runs the script that the kubelet has written for the pod.
const KUBECTL: &str =
    "#!/bin/sh\n[ \"$1\" = exec ] || PATH=${PATH#*:} exec kubectl \"$@\"\npod=$2\nshift 3\nexec \"exec-$pod\" \"$@\"\n";

pub(super) struct Kubernetes<'a> {
    dir: &'a Path,
    image: &'a Image,
    hosts: &'a [(Host, Ipv4Addr)],
    dns: DnsServer,
    /// By the pod's name; the node's comes first.
    containers: BTreeMap<String, Vec<Container>>,
    /// The output of each stop hook.
    pub(super) hooks: Vec<String>,
    _control_plane: Vec<tokio::process::Child>,
}

/// A shell in `dir`, with access to the cluster.
pub(super) fn shell(dir: &Path, script: &str) -> anyhow::Result<Command> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(dir).env("HOME", dir).env("KUBECONFIG", dir.join("kubeconfig"));
    shell.env("PATH", format!("{}:{}", dir.join("bin").display(), std::env::var("PATH")?));
    Ok(shell)
}

impl<'a> Kubernetes<'a> {
    /// Starts on the network of the calling thread, which must be the test's own.
    pub(super) async fn start(dir: &'a Path, image: &'a Image, hosts: &'a [(Host, Ipv4Addr)]) -> anyhow::Result<Self> {
        fs::write(dir.join("kubeconfig"), KUBECONFIG)?;
        fs::write(dir.join("tokens"), "test,admin,1,system:masters\n")?;
        let key = rcgen::KeyPair::generate()?;
        fs::write(dir.join("accounts.key"), key.serialize_pem() + &key.public_key_pem())?;
        fs::write(dir.join("resolv.conf"), format!("nameserver {}\n", netns::address(1)))?;
        fs::create_dir_all(dir.join("bin"))?;
        write_program(&dir.join("bin/kubectl"), KUBECTL)?;
        let spawn = |command: &str| {
            let log = fs::File::options().create(true).append(true).open(dir.join("control-plane.log"))?;
            let mut shell = tokio::process::Command::from(shell(dir, &format!("exec {command}"))?);
            anyhow::Ok(shell.stdout(Stdio::null()).stderr(log).kill_on_drop(true).spawn()?)
        };
        let mut control_plane = vec![
            spawn(
                "etcd --data-dir=etcd --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379",
            )?,
            spawn(
                "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certs --token-auth-file=tokens \
                 --advertise-address=10.90.0.1 --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=test \
                 --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key",
            )?,
        ];
        let succeeds = async |script: &str| {
            let succeeded = wait_for(script, DEADLINE * 2, async || Ok(output_of(&mut shell(dir, script)?).ok()));
            succeeded.await.with_context(|| fs::read_to_string(dir.join("control-plane.log")).unwrap_or_default())
        };
        succeeds("kubectl get --raw=/readyz").await?;
        control_plane.push(spawn(
            "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 \
             --controllers=statefulset,serviceaccount,disruption",
        )?);
        succeeds("kubectl get serviceaccount default").await?;
        let dns = DnsServer::start((netns::address(1), 53).into()).await?;
        Ok(Self { dir, image, hosts, dns, containers: BTreeMap::new(), hooks: Vec::new(), _control_plane: control_plane })
    }

    /// Runs the pods until `work` is done.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(futures::future::maybe_done(work));
        let mut ticks = tokio::time::interval(SYNC_PERIOD);
        loop {
            // A round is never cancelled, since it may be stopping a pod.
            let mut round = std::pin::pin!(async {
                ticks.tick().await;
                self.sync().await
            });
            tokio::select! {
                synced = &mut round => synced?,
                () = &mut work => round.await?,
            }
            if let Some(result) = work.as_mut().take_output() {
                return result;
            }
        }
    }

    /// The logs of all pods.
    pub(super) fn logs(&self) -> String {
        self.containers
            .iter()
            .map(|(name, all)| format!("{name}:\n{}", all.iter().map(Container::log).collect::<String>()))
            .collect()
    }

    /// Cuts the power of a pod's host: its container ends, and the control plane is not told.
    pub(super) fn kill(&mut self, pod: &str) {
        self.containers.remove(pod);
    }

    pub(super) fn kubectl(&self, arguments: &str) -> anyhow::Result<String> {
        output_of(&mut shell(self.dir, &format!("kubectl {arguments}"))?)
    }

    fn get(&self, what: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))?)?)
    }

    async fn sync(&mut self) -> anyhow::Result<()> {
        let pods = self.get("pods")?;
        let mut addresses = Vec::new();
        for pod in items(&pods["items"]) {
            let name = text(&pod["metadata"]["name"]);
            let (host, address) = &self.hosts[name.rsplit('-').next().context("an ordinal")?.parse::<usize>()?];
            let service = format!("{}.default.svc.test.", text(&pod["spec"]["subdomain"]));
            addresses.push(IpAddr::from(*address));
            self.dns.set_addresses(&format!("{name}.{service}"), 1, &[(*address).into()]).await;
            self.dns.set_addresses(&service, 1, &addresses).await;
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                self.stop(pod).await?;
            } else if pod["spec"]["nodeName"].is_null() {
                self.start_pod(pod, host, *address)?;
            } else {
                self.probe(pod, *address).await?;
            }
        }
        Ok(())
    }

    fn start_pod(&mut self, pod: &Value, host: &Host, address: Ipv4Addr) -> anyhow::Result<()> {
        let name = text(&pod["metadata"]["name"]);
        let specs = items(&pod["spec"]["containers"])
            .map(|container| self.spec(pod, container, address))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let containers = specs.iter().map(|spec| self.image.run(spec, host)).collect::<anyhow::Result<Vec<_>>>()?;
        let exec: Vec<String> = containers[0].exec().get_args().map(|argument| argument.display().to_string()).collect();
        write_program(&self.dir.join(format!("bin/exec-{name}")), &format!("#!/bin/sh\nexec runc {} \"$@\"\n", exec.join(" ")))?;
        self.containers.insert(name.to_owned(), containers);
        let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": address}});
        self.kubectl(&format!("create --raw=/api/v1/namespaces/default/pods/{name}/binding -f - <<'END'\n{binding}\nEND"))
            .map(drop)
    }

    fn spec(&self, pod: &Value, container: &Value, address: Ipv4Addr) -> anyhow::Result<Spec> {
        let (name, security) = (text(&pod["metadata"]["name"]), &pod["spec"]["securityContext"]);
        ensure!(pod["spec"]["hostNetwork"] == true && container["command"].is_null());
        ensure!(container["securityContext"]["readOnlyRootFilesystem"] == true && security["fsGroup"] == security["runAsGroup"]);
        let (uid, gid) = (number(&security["runAsUser"]), number(&security["runAsGroup"]));
        let mut spec = Spec { user: Some((uid, gid)), arguments: strings(&container["args"]), ..Spec::default() };
        spec.capabilities = strings(&container["securityContext"]["capabilities"]["add"]);
        for variable in items(&container["env"]) {
            let (source, reference) = (&variable["valueFrom"], &variable["valueFrom"]["configMapKeyRef"]);
            let value = match source["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => name.to_owned(),
                Some("status.hostIP") => address.to_string(),
                _ if source.is_null() => {
                    let expand = |value: String, (name, known): (&String, &String)| value.replace(&format!("$({name})"), known);
                    spec.environment.iter().fold(text(&variable["value"]).to_owned(), expand)
                }
                _ => text(&self.get(&format!("configmap {}", text(&reference["name"])))?["data"][text(&reference["key"])])
                    .to_owned(),
            };
            spec.environment.insert(text(&variable["name"]).to_owned(), value);
        }
        for mount in items(&container["volumeMounts"]) {
            let volume = items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"]).context("a volume")?;
            spec.mounts
                .insert(text(&mount["mountPath"]).to_owned(), (self.volume(name, volume, gid)?, mount["readOnly"] == true));
        }
        spec.mounts.insert("/etc/resolv.conf".into(), (self.dir.join("resolv.conf"), true));
        Ok(spec)
    }

    /// Prepares a volume as with `fsGroup`: root owns it, and the group gets access at every mount.
    fn volume(&self, pod: &str, volume: &Value, group: u32) -> anyhow::Result<PathBuf> {
        let dir = self.dir.join(format!("{pod}-{}", text(&volume["name"])));
        fs::create_dir_all(&dir)?;
        let projected = items(&volume["projected"]["sources"]).map(|source| (text(&source["secret"]["name"]), "projected"));
        let secrets: Vec<_> = projected.chain(volume["secret"]["secretName"].as_str().map(|name| (name, "secret"))).collect();
        if secrets.is_empty() {
            output_of(&mut shell(&dir, &format!("chgrp -R {group} . && chmod -R g+rwX . && chmod g+s ."))?)?;
        }
        for (secret, kind) in secrets {
            for (key, value) in self.get(&format!("secret {secret}"))?["data"].as_object().context("data")? {
                let new = dir.join("..new");
                fs::write(&new, data_encoding::BASE64.decode(text(value).as_bytes())?)?;
                fs::set_permissions(&new, fs::Permissions::from_mode(number(&volume[kind]["defaultMode"]) | 0o440))?;
                chown(&new, None, Some(group))?;
                fs::rename(new, dir.join(key))?;
            }
        }
        Ok(dir)
    }

    /// Delivers changed Secrets to the projected volumes of all pods, which a kubelet does about once a minute.
    pub(super) fn refresh_volumes(&self) -> anyhow::Result<()> {
        for pod in items(&self.get("pods")?["items"]) {
            for volume in items(&pod["spec"]["volumes"]).filter(|volume| volume["projected"].is_object()) {
                self.volume(text(&pod["metadata"]["name"]), volume, number(&pod["spec"]["securityContext"]["fsGroup"]))?;
            }
        }
        Ok(())
    }

    async fn probe(&self, pod: &Value, address: Ipv4Addr) -> anyhow::Result<()> {
        let (container, condition) = (&pod["spec"]["containers"][0], &pod["status"]["conditions"]);
        let probe = &container["readinessProbe"]["httpGet"];
        let port = items(&container["ports"]).find(|port| port["name"] == probe["port"]).context("the probe's port")?;
        let is_ready = http_get(&format!("http://{address}:{}{}", port["containerPort"], text(&probe["path"]))).await.is_ok();
        let status = if is_ready { "True" } else { "False" };
        if !items(condition).any(|condition| condition["type"] == "Ready" && condition["status"] == status) {
            let patch = format!(
                r#"{{"status":{{"phase":"Running","conditions":[{{"type":"Ready","status":"{status}","lastTransitionTime":"'$(date -u +%FT%TZ)'"}}]}}}}"#
            );
            self.kubectl(&format!(
                "patch pod {} --subresource=status --type=merge -p '{patch}'",
                text(&pod["metadata"]["name"])
            ))?;
        }
        Ok(())
    }

    async fn stop(&mut self, pod: &Value) -> anyhow::Result<()> {
        let name = text(&pod["metadata"]["name"]);
        let mut containers = self.containers.remove(name).context("the pod's containers")?;
        let mut container = containers.remove(0);
        for sidecar in containers {
            sidecar.stop().await?;
        }
        if container.exit_status()?.is_none() {
            let hook = strings(&pod["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]);
            let output = tokio::process::Command::from(container.exec()).args(hook).output().await?;
            self.hooks.push(String::from_utf8([output.stdout, output.stderr].concat())?);
            container.stop().await?;
        }
        self.kubectl(&format!("delete pod {name} --force --grace-period=0 --wait=false")).map(drop)
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string: {value}"))
}

fn number(value: &Value) -> u32 {
    serde_json::from_value(value.clone()).unwrap()
}
