// Shows that the stored state of a worker app with recovery stops growing once the recovery window has passed.
import { once } from "node:events";
import { io } from "socket.io-client";
import { PATIENCE, sleep, within } from "../../harness/wait.mjs";
import { startSending, takeSnapshot } from "../common.mjs";
import { withWorkers } from "../workers_stack.mjs";
import { count, figure } from "./markdown.mjs";

const VISITS_PER_SECOND = 5;
const BROADCASTS_PER_VISIT = 20;
const TEXT = "x".repeat(100);

/** Names have one length, or the state would grow with their digits. */
const nameOf = (kind, nth) => `${kind}-${String(nth).padStart(5, "0")}`;

/** Joins a room that overlapping visits share, broadcasts to it, and drops the connection, which leaves a session to recover. */
async function visit(node, nth, visitMs) {
  const socket = io(node.url, { forceNew: true, transports: ["websocket"], reconnection: false });
  const room = nameOf("room", Math.floor(nth / VISITS_PER_SECOND));
  socket.emit("join", nameOf("user", nth), [room]);
  await within(PATIENCE, `visitor ${nth} joins`, once(socket, "joined"));
  for (let sent = 0; sent < BROADCASTS_PER_VISIT; sent++) {
    socket.emit("say", room, { text: TEXT });
    await sleep(visitMs / BROADCASTS_PER_VISIT);
  }
  socket.io.engine.close();
}

export const plateau = {
  title: "Stored state of a worker app",
  summary: "the stored state of a worker app with recovery, while clients come, broadcast and go",
  programs: [],
  full: { samples: 5, sampleSeconds: 60, visitMs: 5000 },
  quick: { samples: 2, sampleSeconds: 1, visitMs: 500 },
  header: () => [
    `${VISITS_PER_SECOND} visits/s, ${VISITS_PER_SECOND * BROADCASTS_PER_VISIT} broadcasts/s`,
    "Visits",
    "Stored state (KiB)",
    "Growth (KiB)",
  ],
  run({ samples, sampleSeconds, visitMs }, addRow) {
    return withWorkers({ recovery: true, size: { clientCount: 0, programCount: 1 } }, async ({ nodes }) => {
      let previousKib = (await takeSnapshot(nodes[0])) / 1024;
      let visits = 0;
      const stop = startSending(VISITS_PER_SECOND, () => visit(nodes[visits % nodes.length], visits++, visitMs));
      try {
        for (let sample = 1; sample <= samples; sample++) {
          await sleep(sampleSeconds * 1000);
          const kib = (await takeSnapshot(nodes[0])) / 1024;
          addRow(`After ${sample * sampleSeconds} s`, count(visits), figure(kib), figure(kib - previousKib));
          previousKib = kib;
        }
      } finally {
        await stop();
      }
    });
  },
};
