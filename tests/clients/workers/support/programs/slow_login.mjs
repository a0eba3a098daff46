// A program whose middleware waits for the flag that a client names in `auth.waitFor`.
import { createIo, flag, serve } from "../runtime.mjs";

const io = createIo();
io.of("/workers").use(async ({ handshake: { auth } }, next) => {
  if (auth.waitFor) await flag(auth.waitFor);
  next();
});
await serve(io);
