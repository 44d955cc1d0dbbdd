//! Builds the pod template of a cluster. Any change of it restarts the nodes.

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::names::{
    self, ADMIN_TOKEN_VOLUME, CLUSTER_KEY, DATA_PATH, DATA_VOLUME, GRPC_PORT, HEALTH_PORT,
    HTTP_PORT, KAFKA_PORT, MQTT_PORT, PEER_PORT, PEER_TLS_VOLUME, SERVER_NAME, TLS_VOLUME,
};
use super::objects::headless_host;
use crate::context::without_nulls;
use crate::resources::SprawlCluster;

const USER_ID: u32 = 10_001;
const CONFIG_PATH: &str = "/etc/sprawl";
/// A controlled shutdown takes up to 20 s for requests, and then flushes the disk.
const GRACE_PERIOD_SECONDS: u32 = 60;
/// A node that replays or migrates its log serves no probes, so it gets six hours to start.
const STARTUP_PROBES_MAX: u32 = 10_800;
const ZONE_FIELD: &str = "metadata.labels['topology.kubernetes.io/zone']";
const TLS_KEYS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// The options of the container, and the volumes and variables that they need.
#[derive(Default)]
struct Settings {
    args: Vec<String>,
    env: Vec<Value>,
    volumes: Vec<Value>,
}

pub fn template(cluster: &SprawlCluster) -> Value {
    let spec = &cluster.spec;
    let name = cluster.name_any();
    let settings = Settings::of(cluster);
    let mut labels = json!(spec.pod_labels.clone().unwrap_or_default());
    for (key, value) in names::labels(&name).as_object().into_iter().flatten() {
        labels[key] = value.clone();
    }
    let mut annotations = json!(spec.pod_annotations);
    if let Some(tls) = &spec.tls {
        let service = format!("{name}.{}.svc", cluster.namespace().unwrap_or_default());
        annotations[SERVER_NAME] = json!(tls.server_name.as_ref().unwrap_or(&service));
    }
    let spread = |key| {
        json!({
            "maxSkew": 1,
            "topologyKey": key,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": names::labels(&name)},
        })
    };
    let spread = match &spec.topology_spread_constraints {
        Some(constraints) => json!(constraints),
        None => json!(["topology.kubernetes.io/zone", "kubernetes.io/hostname"].map(spread)),
    };
    let mut volumes = settings.volumes.clone();
    volumes.extend(spec.extra_volumes.iter().flatten().map(|volume| json!(volume)));
    without_nulls(json!({
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {
            "initContainers": sidecars(cluster),
            "containers": [container(cluster, &settings)],
            "volumes": volumes,
            "securityContext": security_context(cluster),
            "terminationGracePeriodSeconds": spec.shutdown_delay_seconds + GRACE_PERIOD_SECONDS,
            "automountServiceAccountToken": false,
            // A service named sprawl would set variables that look like options.
            "enableServiceLinks": false,
            "imagePullSecrets": spec.image_pull_secrets,
            "serviceAccountName": spec.service_account_name,
            "priorityClassName": spec.priority_class_name,
            "nodeSelector": spec.node_selector,
            "tolerations": spec.tolerations,
            "affinity": spec.affinity,
            "topologySpreadConstraints": spread,
        },
    }))
}

/// Returns the name and key of each value that the pods need from a Secret of the user.
pub fn required_secrets(cluster: &SprawlCluster) -> Vec<(&str, &str)> {
    let spec = &cluster.spec;
    let references = spec.admin_token_secret_ref.iter().chain(&spec.cluster_key_secret_ref);
    let mut required: Vec<_> = references.map(|one| (&*one.name, &*one.key)).collect();
    if let Some(tls) = &spec.tls {
        required.extend(["tls.crt", "tls.key"].map(|key| (tls.secret_name.as_str(), key)));
    }
    if let Some(tls) = &spec.peer_tls {
        required.extend(TLS_KEYS.map(|key| (tls.secret_name.as_str(), key)));
    }
    if let Some(name) = spec.s3.as_ref().and_then(|s3| s3.credentials_secret_name.as_deref()) {
        required.extend([(name, "accessKey"), (name, "secretKey")]);
    }
    for listener in cluster.spec.kafka.listeners.iter().flatten() {
        if let Some(name) = listener.tls_secret_name.as_deref() {
            required.extend([(name, "tls.crt"), (name, "tls.key")]);
        }
        required.extend(listener.client_ca_secret_name.as_deref().map(|name| (name, "ca.crt")));
    }
    required
}

/// Returns the sidecars as init containers that keep running. In this form, they start before the
/// node and stop after its controlled shutdown.
fn sidecars(cluster: &SprawlCluster) -> Option<Vec<Value>> {
    let mut containers = Vec::new();
    for sidecar in cluster.spec.sidecars.iter().flatten() {
        let mut container = json!(sidecar);
        container["restartPolicy"] = json!("Always");
        containers.push(container);
    }
    (!containers.is_empty()).then_some(containers)
}

fn security_context(cluster: &SprawlCluster) -> Value {
    match &cluster.spec.pod_security_context {
        Some(context) => json!(context),
        None => json!({
            "runAsNonRoot": true,
            "runAsUser": USER_ID,
            "runAsGroup": USER_ID,
            "fsGroup": USER_ID,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        }),
    }
}

fn container(cluster: &SprawlCluster, settings: &Settings) -> Value {
    let spec = &cluster.spec;
    let mut ports = vec![
        port("http", HTTP_PORT, "TCP"),
        port("health", HEALTH_PORT, "TCP"),
        port("peer", PEER_PORT, "TCP"),
        port("gossip", PEER_PORT, "UDP"),
    ];
    ports.extend(spec.kafka.enabled.then(|| port("kafka", KAFKA_PORT, "TCP")));
    ports.extend(spec.mqtt.enabled.then(|| port("mqtt", MQTT_PORT, "TCP")));
    ports.extend(spec.grpc.enabled.then(|| port("grpc", GRPC_PORT, "TCP")));
    for listener in cluster.spec.kafka.listeners.iter().flatten() {
        ports.push(port(&names::listener_port(&listener.name), listener.port, "TCP"));
    }
    let mut mounts = vec![json!({"name": DATA_VOLUME, "mountPath": DATA_PATH})];
    for name in settings.volumes.iter().filter_map(|volume| volume["name"].as_str()) {
        let path = format!("{CONFIG_PATH}/{name}");
        mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
    }
    mounts.extend(spec.extra_volume_mounts.iter().flatten().map(|mount| json!(mount)));
    let probe = |path: &str, period: u32, failures: u32| {
        json!({
            "httpGet": {"path": path, "port": "health"},
            "periodSeconds": period,
            "timeoutSeconds": 3,
            "failureThreshold": failures,
        })
    };
    let delay = spec.shutdown_delay_seconds;
    json!({
        "name": "sprawl",
        "image": spec.image,
        "imagePullPolicy": spec.image_pull_policy,
        "args": settings.args,
        "env": settings.env,
        "ports": ports,
        "resources": spec.resources,
        "volumeMounts": mounts,
        "startupProbe": probe("/health/live", 2, STARTUP_PROBES_MAX),
        "livenessProbe": probe("/health/live", 10, 6),
        "readinessProbe": probe("/health/ready", 2, 3),
        "lifecycle": (delay > 0).then(|| json!({"preStop": {"sleep": {"seconds": delay}}})),
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
    })
}

fn port(name: &str, number: u16, protocol: &str) -> Value {
    json!({"name": name, "containerPort": number, "protocol": protocol})
}

impl Settings {
    fn of(cluster: &SprawlCluster) -> Self {
        let spec = &cluster.spec;
        let mut settings = Self::default();
        settings.add_identity(cluster);
        settings.add_security(cluster);
        if let Some(s3) = &spec.s3 {
            settings.arg("storage-type", "s3");
            settings.arg("s3-bucket", &s3.bucket);
            s3.endpoint.iter().for_each(|endpoint| settings.arg("s3-endpoint", endpoint));
            s3.region.iter().for_each(|region| settings.arg("s3-region", region));
            s3.prefix.iter().for_each(|prefix| settings.arg("s3-prefix", prefix));
            s3.addressing.iter().for_each(|style| settings.arg("s3-addressing", style));
            if let Some(secret) = &s3.credentials_secret_name {
                for (name, key) in
                    [("MINIO_ACCESS_KEY", "accessKey"), ("MINIO_SECRET_KEY", "secretKey")]
                {
                    let source = json!({"secretKeyRef": {"name": secret, "key": key}});
                    settings.env.push(json!({"name": name, "valueFrom": source}));
                }
            }
        }
        if let Some(secret) = &spec.mirror_secret_name {
            let source = json!({"secretName": secret, "defaultMode": 0o440});
            settings.volumes.push(json!({"name": "mirrors", "secret": source}));
            settings.arg("connector-secrets-dir", format!("{CONFIG_PATH}/mirrors"));
        }
        if spec.kafka.enabled {
            let pod_host = format!("$(POD_NAME).{}", headless_host(cluster));
            let address = spec.kafka.advertised_address.as_ref().unwrap_or(&pod_host);
            settings.arg("kafka-port", KAFKA_PORT);
            settings.arg("kafka-advertise-addr", address);
        }
        settings.add_kafka_listeners(cluster);
        if spec.mqtt.enabled {
            settings.arg("mqtt-port", MQTT_PORT);
        }
        if spec.grpc.enabled {
            settings.arg("grpc-port", GRPC_PORT);
        }
        let name = "SPRAWL_CPU_ALLOWANCE";
        if let Some(cores) = spec.resources.as_ref().and_then(|all| all.cpu_allowance())
            && !spec.env.iter().flatten().any(|variable| variable.name == name)
        {
            // A variable, because an older image would reject the flag.
            settings.env.push(json!({"name": name, "value": cores}));
        }
        settings.env.extend(spec.env.iter().flatten().map(|variable| json!(variable)));
        settings
    }

    fn add_identity(&mut self, cluster: &SprawlCluster) {
        for (name, path) in [("POD_NAME", "metadata.name"), ("POD_IP", "status.podIP")] {
            self.env.push(json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
        }
        if !cluster.spec.env.iter().flatten().any(|variable| variable.name == "SPRAWL_ZONE") {
            // Without the label, the variable is empty, and the node has no zone.
            let source = json!({"fieldRef": {"fieldPath": ZONE_FIELD}});
            self.env.push(json!({"name": "SPRAWL_ZONE", "valueFrom": source}));
        }
        // The image sets this variable, which would override the node's file. Empty means unset.
        self.env.push(json!({"name": "SPRAWL_DATA_DIR", "value": ""}));
        let files = names::config_map(&cluster.name_any());
        self.volumes.push(json!({"name": "nodes", "configMap": {"name": files}}));
        self.arg("config", format!("{CONFIG_PATH}/nodes/$(POD_NAME).toml"));
        self.arg("node-id", "$(POD_NAME)");
        self.arg("advertise-addr", "$(POD_IP)");
        self.arg("bind-addr", &cluster.spec.bind_address);
        // The image of 0.3.0 sets SPRAWL_HTTP_ADDR, which would override the bind address.
        self.arg("http-addr", &cluster.spec.bind_address);
        self.arg("bind-port", PEER_PORT);
        self.arg("http-port", HTTP_PORT);
        self.arg("health-port", HEALTH_PORT);
    }

    fn add_security(&mut self, cluster: &SprawlCluster) {
        let spec = &cluster.spec;
        let generated = names::cluster_key_secret(&cluster.name_any());
        let (secret, key) = match &spec.cluster_key_secret_ref {
            Some(own) => (&own.name, own.key.as_str()),
            None => (&generated, CLUSTER_KEY),
        };
        let folder = self.mount("cluster-key", secret, &[key]);
        self.arg("cluster-key-file", format!("{folder}/{key}"));
        if let Some(token) = &spec.admin_token_secret_ref {
            let folder = self.mount(ADMIN_TOKEN_VOLUME, &token.name, &[&token.key]);
            self.arg("admin-token-file", format!("{folder}/{}", token.key));
        }
        if spec.auth_disabled {
            // A variable, because an older image would reject the flag.
            self.env.push(json!({"name": "SPRAWL_NO_AUTHENTICATION", "value": "true"}));
        }
        if let Some(tls) = &spec.tls {
            let folder = self.mount(TLS_VOLUME, &tls.secret_name, &TLS_KEYS);
            self.arg("tls-cert", format!("{folder}/tls.crt"));
            self.arg("tls-key", format!("{folder}/tls.key"));
            self.arg("tls-mode", &tls.mode);
        }
        if let Some(tls) = &spec.peer_tls {
            let folder = self.mount(PEER_TLS_VOLUME, &tls.secret_name, &TLS_KEYS);
            self.arg("peer-tls-cert", format!("{folder}/tls.crt"));
            self.arg("peer-tls-key", format!("{folder}/tls.key"));
            self.arg("peer-tls-ca", format!("{folder}/ca.crt"));
            self.arg("peer-tls-mode", &tls.mode);
        }
    }

    fn add_kafka_listeners(&mut self, cluster: &SprawlCluster) {
        let listeners = cluster.spec.kafka.listeners.as_deref().unwrap_or_default();
        let has_index = cluster.spec.env.iter().flatten().any(|one| one.name == "POD_INDEX");
        if !listeners.is_empty() && !has_index {
            let field = json!({"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"});
            self.env.push(json!({"name": "POD_INDEX", "valueFrom": {"fieldRef": field}}));
        }
        let pod_host = format!("$(POD_NAME).{}", headless_host(cluster));
        for listener in listeners {
            let name = &listener.name;
            let address = listener.advertised_address.as_ref().unwrap_or(&pod_host);
            let mut parts = vec![format!("{name}://:{}?advertise={address}", listener.port)];
            parts.extend(listener.tls.iter().map(|tls| format!("tls={tls}")));
            parts.extend(listener.auth.iter().map(|auth| format!("auth={}", auth.join("+"))));
            if let Some(secret) = &listener.tls_secret_name {
                let folder = self.mount(&format!("kafka-{name}"), secret, &["tls.crt", "tls.key"]);
                parts.push(format!("cert={folder}/tls.crt&key={folder}/tls.key"));
            }
            if let Some(secret) = &listener.client_ca_secret_name {
                let folder = self.mount(&format!("kafka-{name}-ca"), secret, &["ca.crt"]);
                parts.push(format!("client-ca={folder}/ca.crt"));
            }
            self.arg("kafka-listeners", parts.join("&"));
        }
    }

    fn arg(&mut self, flag: &str, value: impl std::fmt::Display) {
        self.args.push(format!("--{flag}={value}"));
    }

    /// Mounts some keys of a Secret, and returns their folder.
    fn mount(&mut self, volume: &str, secret: &str, keys: &[&str]) -> String {
        let items: Vec<_> = keys.iter().map(|key| json!({"key": key, "path": key})).collect();
        let mut source = json!({"secretName": secret, "items": items, "defaultMode": 0o440});
        if volume == TLS_VOLUME {
            // The Secret of a public CA has no ca.crt. The operator checks the other keys itself.
            source["optional"] = json!(true);
        }
        self.volumes.push(json!({"name": volume, "secret": source}));
        format!("{CONFIG_PATH}/{volume}")
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodTemplateSpec;

    use super::*;
    use crate::cluster::objects::tests::cluster;

    fn production() -> SprawlCluster {
        let mut cluster: SprawlCluster =
            serde_saphyr::from_str(include_str!("../../examples/production.yaml"))
                .expect("example");
        cluster.spec.resources = None;
        cluster.metadata.namespace = Some("shop".into());
        cluster
    }

    #[test]
    fn extra_volume_is_mounted_only_at_its_own_path() {
        let volume = json!({"name": "ca", "configMap": {"name": "company-ca"}});
        let mount = json!({"name": "ca", "mountPath": "/etc/company"});
        let spec = json!({"extraVolumes": [volume], "extraVolumeMounts": [mount]});
        let pod = &template(&cluster(spec))["spec"];
        assert!(pod["volumes"].as_array().expect("volumes").contains(&volume));
        let mounts = pod["containers"][0]["volumeMounts"].as_array().expect("mounts");
        assert!(mounts.iter().filter(|one| one["name"] == "ca").eq([&mount]));
    }

    #[test]
    fn mirror_secret_is_mounted_whole() {
        let mut cluster = production();
        cluster.spec.mirror_secret_name = Some("tokens".into());
        let Settings { args, volumes, .. } = Settings::of(&cluster);
        assert!(args.iter().any(|arg| arg == "--connector-secrets-dir=/etc/sprawl/mirrors"));
        let source = json!({"secretName": "tokens", "defaultMode": 0o440});
        assert!(volumes.contains(&json!({"name": "mirrors", "secret": source})));
    }

    #[test]
    fn every_field_is_known_to_the_pod_api() {
        let built = template(&production());
        let parsed: PodTemplateSpec = serde_json::from_value(built.clone()).expect("template");
        assert_eq!(json!(parsed), built);
    }

    #[test]
    fn every_file_in_an_option_is_mounted_and_checked() {
        let cluster = production();
        let settings = Settings::of(&cluster);
        let paths = settings.args.iter().filter_map(|arg| arg.split_once("=/etc/sprawl/"));
        let files: Vec<_> = paths.filter_map(|(_, path)| path.split_once('/')).collect();
        assert_eq!(files.len(), 8);
        for (name, file) in files {
            let volume = settings.volumes.iter().find(|one| one["name"] == name).expect("volume");
            if !["nodes", "cluster-key"].contains(&name) {
                let secret = volume["secret"]["secretName"].as_str().expect("Secret");
                assert!(required_secrets(&cluster).contains(&(secret, file)));
            }
        }
    }

    #[test]
    fn kafka_listeners_become_options_and_need_their_secrets() {
        let outside = json!({
            "name": "b",
            "port": 9094,
            "advertisedAddress": "example:3100$(POD_INDEX)",
            "tlsSecretName": "own",
            "clientCaSecretName": "clients",
            "auth": ["plain", "certificate"],
        });
        let listeners = json!([{"name": "a", "port": 9093, "tls": "off"}, outside]);
        let cluster = cluster(json!({"kafka": {"listeners": listeners}}));
        let Settings { args, env, .. } = Settings::of(&cluster);
        let entries = args.iter().filter_map(|arg| arg.strip_prefix("--kafka-listeners="));
        let expected = [
            "a://:9093?advertise=$(POD_NAME).demo-headless.shop.svc&tls=off",
            "b://:9094?advertise=example:3100$(POD_INDEX)&auth=plain+certificate\
             &cert=/etc/sprawl/kafka-b/tls.crt&key=/etc/sprawl/kafka-b/tls.key\
             &client-ca=/etc/sprawl/kafka-b-ca/ca.crt",
        ];
        assert_eq!(entries.collect::<Vec<_>>(), expected);
        assert!(env.iter().any(|variable| variable["name"] == "POD_INDEX"));
        let secrets = [("own", "tls.crt"), ("own", "tls.key"), ("clients", "ca.crt")];
        assert_eq!(required_secrets(&cluster), secrets);
    }

    #[test]
    fn empty_list_of_kafka_listeners_restarts_no_node() {
        let empty = cluster(json!({"kafka": {"listeners": []}}));
        assert_eq!(template(&empty), template(&cluster(json!({}))));
    }

    #[test]
    fn sidecars_outlive_the_node_and_change_no_other_pod() {
        let built = template(&cluster(json!({"sidecars": [{"name": "a", "image": "b"}]})));
        let expected = json!([{"name": "a", "image": "b", "restartPolicy": "Always"}]);
        assert_eq!(built["spec"]["initContainers"], expected);
        let plain = template(&cluster(json!({"sidecars": []})));
        assert_eq!(plain["spec"].get("initContainers"), None);
    }

    #[test]
    fn only_peer_tls_needs_a_ca() {
        let cluster = cluster(json!({"tls": {"secretName": "a"}, "peerTls": {"secretName": "b"}}));
        let required = required_secrets(&cluster);
        assert!(required.contains(&("b", "ca.crt")) && !required.contains(&("a", "ca.crt")));
        for volume in Settings::of(&cluster).volumes {
            assert_eq!(volume["secret"]["optional"] == true, volume["name"] == TLS_VOLUME);
        }
    }

    #[test]
    fn security_context_replaces_the_default_user() {
        let context = |spec| template(&cluster(spec))["spec"]["securityContext"].take();
        assert_eq!(context(json!({}))["runAsUser"], USER_ID);
        for own in [json!({}), json!({"runAsNonRoot": true})] {
            assert_eq!(context(json!({"podSecurityContext": own})), own);
        }
    }

    #[test]
    fn bind_address_applies_to_peers_and_clients() {
        for (spec, address) in [(json!({}), "0.0.0.0"), (json!({"bindAddress": "::"}), "::")] {
            let args = Settings::of(&cluster(spec)).args;
            assert!(args.contains(&format!("--bind-addr={address}")));
            assert!(args.contains(&format!("--http-addr={address}")));
        }
    }

    #[test]
    fn shutdown_delay_extends_the_grace_period() {
        let pod = |spec| template(&cluster(spec))["spec"].take();
        let delayed = pod(json!({}));
        assert_eq!(delayed["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"], 5);
        assert_eq!(delayed["terminationGracePeriodSeconds"], 65);
        let immediate = pod(json!({"shutdownDelaySeconds": 0}));
        assert_eq!(immediate["containers"][0].get("lifecycle"), None);
        assert_eq!(immediate["terminationGracePeriodSeconds"], 60);
    }

    #[test]
    fn zone_comes_from_the_label_unless_env_sets_it() {
        let zones = |spec| {
            let mut env = Settings::of(&cluster(spec)).env;
            env.retain(|variable| variable["name"] == "SPRAWL_ZONE");
            without_nulls(json!(env))
        };
        assert_eq!(zones(json!({}))[0]["valueFrom"]["fieldRef"]["fieldPath"], ZONE_FIELD);
        let own = json!([{"name": "SPRAWL_ZONE", "value": "a"}]);
        assert_eq!(zones(json!({"env": own})), own);
    }

    #[test]
    fn cpu_request_is_the_allowance_unless_there_is_a_limit() {
        let allowance = |resources: Value| {
            let env = Settings::of(&cluster(json!({"resources": resources}))).env;
            let found = env.iter().find(|variable| variable["name"] == "SPRAWL_CPU_ALLOWANCE");
            found.map(|variable| variable["value"].clone())
        };
        assert_eq!(allowance(json!({"requests": {"cpu": 4}})), Some(json!("4")));
        assert_eq!(allowance(json!({"requests": {"cpu": "500m"}})), Some(json!("500m")));
        assert_eq!(allowance(json!({"requests": {"cpu": 1}, "limits": {"cpu": 2}})), None);
    }

    #[test]
    fn pod_labels_cannot_replace_the_selector() {
        let labels = json!({names::INSTANCE_LABEL: "other", "team": "shop"});
        let built = template(&cluster(json!({"podLabels": labels})));
        assert_eq!(built["metadata"]["labels"][names::INSTANCE_LABEL], "demo");
        assert_eq!(built["metadata"]["labels"]["team"], "shop");
    }
}
