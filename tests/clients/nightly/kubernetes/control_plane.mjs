// The real etcd, API server, controller manager and scheduler, on the loopback interface of a sandbox.
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { spawnGuarded } from "../../harness/guard.mjs";
import { newSecret, pairs } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";

const STATE = "/run/control-plane";
const SERVER = "https://127.0.0.1:6443";
const CERTIFICATE = `${STATE}/apiserver.crt`;
const TOKEN = newSecret();
/// The controllers of nodes and volumes are left out, because the stand-ins report neither heartbeats nor disks.
const CONTROLLERS = [
  "statefulset",
  "job",
  "disruption",
  "endpointslice",
  "garbagecollector",
  "namespace",
  "serviceaccount",
  "pvc-protection",
];

/// The scheduler's checks of volumes are left out, because no claim is ever bound.
const VOLUME_PLUGINS = ["VolumeBinding", "VolumeZone", "VolumeRestrictions", "NodeVolumeLimits"];

export const KUBECONFIG = `${STATE}/kubeconfig`;
export const NAMESPACE = "chat";
export const CORE = `/api/v1/namespaces/${NAMESPACE}`;

/// Sends a request as the administrator, and returns the response's body. An error has the HTTP `status`.
export async function api(method, path, body) {
  const type = method === "PATCH" ? "application/strategic-merge-patch+json" : "application/json";
  const payload = JSON.stringify(body) ?? "";
  const headers = {
    authorization: `Bearer ${TOKEN}`,
    "content-type": type,
    "content-length": Buffer.byteLength(payload),
  };
  const [response] = await once(
    request(SERVER + path, { method, headers, ca: readFileSync(CERTIFICATE) }).end(payload),
    "response",
  );
  const content = await text(response);
  if (response.statusCode >= 300)
    throw Object.assign(new Error(`${method} ${path}: ${content}`), { status: response.statusCode });
  return response.headers["content-type"] === "application/json" ? JSON.parse(content) : content;
}

export const list = async (path) => (await api("GET", path)).items;

/// Registers a machine that is ready for pods.
export async function addMachine(name, zone) {
  const labels = { "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone };
  const status = { capacity: { cpu: "16", memory: "64Gi", pods: "110" } };
  await api("POST", "/api/v1/nodes", { metadata: { name, labels }, status });
  // A new machine is tainted as not ready, and no controller removes that here.
  await api("PATCH", `/api/v1/nodes/${name}`, { spec: { taints: null } });
}

function writeSchedulerSettings() {
  const settings = {
    apiVersion: "kubescheduler.config.k8s.io/v1",
    kind: "KubeSchedulerConfiguration",
    clientConnection: { kubeconfig: KUBECONFIG },
    leaderElection: { leaderElect: false },
    profiles: [{ plugins: { multiPoint: { disabled: VOLUME_PLUGINS.map((name) => ({ name })) } } }],
  };
  writeFileSync(`${STATE}/scheduler.json`, JSON.stringify(settings));
}

function writeCredentials() {
  mkdirSync(STATE);
  writeFileSync(`${STATE}/tokens.csv`, `${TOKEN},admin,1,system:masters\n`);
  writeFileSync(`${STATE}/key.pem`, pairs().RS256.privateKey.export({ type: "pkcs1", format: "pem" }));
  writeFileSync(
    KUBECONFIG,
    JSON.stringify({
      clusters: [{ name: "test", cluster: { server: SERVER, "certificate-authority": CERTIFICATE } }],
      users: [{ name: "admin", user: { token: TOKEN } }],
      contexts: [{ name: "test", context: { cluster: "test", user: "admin", namespace: NAMESPACE } }],
      "current-context": "test",
    }),
  );
}

/// Starts the control plane with its logs in `folder`, and creates a namespace that admits only restricted pods.
export async function startControlPlane({ folder, network, featureGates = "", hasScheduler = false }) {
  const start = (program, args) => spawnGuarded(program, args, { cwd: STATE, logFile: join(folder, `${program}.log`) });
  const patiently = { within: 300_000, every: 500 };
  const etcd = "http://127.0.0.1:2379";
  writeCredentials();
  start("etcd", [
    `--listen-client-urls=${etcd}`,
    `--advertise-client-urls=${etcd}`,
    "--listen-peer-urls=http://127.0.0.1:2380",
  ]);
  await eventually("etcd is healthy", async () => (await fetch(`${etcd}/health`)).ok, patiently);

  start("kube-apiserver", [
    `--etcd-servers=${etcd}`,
    "--bind-address=127.0.0.1",
    `--advertise-address=${network.gateway}`,
    "--endpoint-reconciler-type=none",
    `--service-cluster-ip-range=${network.serviceRange}`,
    "--cert-dir=.",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-issuer=test",
    "--service-account-key-file=key.pem",
    "--service-account-signing-key-file=key.pem",
    `--feature-gates=${featureGates}`,
  ]);
  await eventually("the API server is ready", () => api("GET", "/readyz"), patiently);

  // As with kubeadm, each controller has its own service account. The rollout policy relies on that.
  start("kube-controller-manager", [
    `--kubeconfig=${KUBECONFIG}`,
    "--use-service-account-credentials",
    `--controllers=${CONTROLLERS}`,
    "--leader-elect=false",
    "--secure-port=0",
    `--feature-gates=${featureGates}`,
  ]);
  if (hasScheduler) {
    writeSchedulerSettings();
    start("kube-scheduler", ["--config=scheduler.json", "--secure-port=0"]);
  }
  const labels = {
    "pod-security.kubernetes.io/enforce": "restricted",
    "pod-security.kubernetes.io/warn": "restricted",
  };
  await api("POST", "/api/v1/namespaces", { metadata: { name: NAMESPACE, labels } });
  await eventually("the controllers run", () => api("GET", `${CORE}/serviceaccounts/default`), patiently);
}
