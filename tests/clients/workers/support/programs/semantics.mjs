// Serves each kind of `semantics.mjs` in its own namespace.
import { createIo, serve } from "../runtime.mjs";
import * as kinds from "../semantics.mjs";

const io = createIo();
for (const [name, kind] of Object.entries(kinds)) kind.serve(io.of(`/${name}`));
await serve(io);
