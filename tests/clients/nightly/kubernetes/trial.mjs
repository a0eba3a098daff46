// Runs one scenario in a Kubernetes cluster of its own. This file runs only in a sandbox, whose end removes all processes and mounts.
import { run } from "../../hosts/command.mjs";
import { startControlPlane } from "./control_plane.mjs";
import { Kubelet } from "./kubelet.mjs";
import { Network } from "./network.mjs";
import { prepareShell } from "./operator.mjs";
import { SCENARIOS } from "./scenarios.mjs";

export async function runTrial({ folder, scenario: name, images }) {
  const scenario = SCENARIOS[name];
  process.umask(0o022); // The pods' user must be able to read their file systems.
  await run("mount", ["-t", "tmpfs", "tmpfs", "/run"]);
  const network = new Network(scenario.family);
  await network.start();
  const { featureGates, hasScheduler } = scenario;
  await startControlPlane({ folder, network, featureGates, hasScheduler });
  prepareShell(images.latest);
  const kubelet = new Kubelet({ folder, network, images, hasScheduler });
  try {
    return { failures: [], figures: await Promise.race([kubelet.run(), scenario.run(kubelet)]) };
  } catch (error) {
    return { failures: [error.stack] };
  }
}
