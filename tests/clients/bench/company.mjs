// A whole company logs in at once, through an auth hook of limited capacity, and each user's client store loads its rooms. Then the three
// nodes are restarted in turn, and then the leader is killed. Bystanders chat in another room throughout.
//
//   node bench/company.mjs [--users 2000] [--rooms-per-user 60] [--hook-rate 100] [--timeout SECONDS] [--quick]
//
//   --rooms-per-user   there are twice as many rooms, each with 100 unread messages
//   --hook-rate        logins per second that the hook can handle
//   --timeout          for each phase; by default 120 s, plus five times what the slowest resource needs at leisure
//   --quick            short drains, and no wait for the disk after the import
//
// The run fails if a phase does not end, a node in service disconnects a client or turns unready, or a message is unacknowledged or
// missing. Two targets are only printed as reached or not:
//
// - everybody has a room list within twice the time that the hook or the nodes, whichever is slower, need for that work at leisure;
// - the bystanders' ack p99 stays below 250 ms during the arrival.
//
// MOIM_BIN names the moim to measure.
import { CommandLine } from "./command_line.mjs";
import { failuresOf, measureCompany } from "./company/measure.mjs";
import { header, rowsOf } from "./company/report.mjs";
import { company } from "./page/company.mjs";
import { table } from "./page/markdown.mjs";

const commandLine = new CommandLine({
  users: company.full.users,
  "rooms-per-user": company.full.roomsPerUser,
  "hook-rate": company.full.hookRate,
  timeout: undefined,
  quick: false,
});
const sizes = {
  users: commandLine.wholeNumber("users"),
  roomsPerUser: commandLine.wholeNumber("rooms-per-user"),
  hookRate: commandLine.wholeNumber("hook-rate"),
};
const timeout = commandLine.wholeNumber("timeout");

const result = await measureCompany({
  ...sizes,
  isQuick: commandLine.values.quick,
  phaseTimeoutMs: timeout && timeout * 1000,
  log: (step) => console.error(`${Math.round(performance.now() / 1000)} s: ${step}`),
});
console.log(table(header(sizes), rowsOf(sizes, result)));
const failures = failuresOf(result);
for (const failure of failures) console.log(`failed: ${failure}`);
process.exit(failures.length > 0 ? 1 : 0);
