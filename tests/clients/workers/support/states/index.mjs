// One small program for each way to keep state, with the script of its clients. Each has the namespace of its name, and exports:
//
//   serve(nsp, memory)   the program; `memory` is a map that lasts as long as the process
//   replay, skip         its part of the option `move`
//   options(user)        options of a user's client
//   greeting             an event that a client awaits after each connect
//   setUp(user)          events that a new client sends
//   round(user, other)   events that a client sends after each fault
//
// Every event of a script has an ack.
export * as auth from "./auth.mjs";
export * as closure from "./closure.mjs";
export * as lateListeners from "./late_listeners.mjs";
export * as onlineUsers from "./online_users.mjs";
export * as randomId from "./random_id.mjs";
export * as rooms from "./rooms.mjs";
export * as session from "./session.mjs";
export * as socketMap from "./socket_map.mjs";
export * as stateless from "./stateless.mjs";
