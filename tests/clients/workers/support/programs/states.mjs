// All programs of `states/` in one process, so that they share each fault.
import { addProbes } from "../probes.mjs";
import { createIo, serve } from "../runtime.mjs";
import * as states from "../states/index.mjs";

const io = createIo();
for (const [name, state] of Object.entries(states)) {
  const memory = new Map();
  addProbes(io.of(name), memory);
  state.serve(io.of(name), memory);
}
const declared = (list) => Object.values(states).flatMap((state) => state[list] ?? []);
await serve(io, { move: { replay: declared("replay"), skip: declared("skip") } });
