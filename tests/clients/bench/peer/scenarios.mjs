// The scenarios. Each has trials, and each trial gets fresh servers, so that its figures do not depend on the other trials.
// `measure` returns the rows of the summary by their names. An undefined figure is left out.
import { NO_USER_LIMITS } from "../../harness/aged.mjs";
import { measureAcks } from "./ack_latency.mjs";

/// Sends messages that are not measured, so that Node.js has compiled its hot paths.
export const warmUp = (stack) => stack.bench("fanout --sockets 10 --rate 2000 --seconds 2");

const fanout = (title, sockets, rate, duration = 1) => ({
  title,
  async measure(stack, seconds) {
    await warmUp(stack);
    const figures = await stack.bench(`fanout --sockets ${sockets} --rate ${rate} --seconds ${seconds * duration}`);
    return {
      "p50, ms": figures.p50_ms,
      "p99, ms": figures.p99_ms,
      "CPU of a message, ms": figures.cpu_seconds_per_1000_deliveries * sockets,
      "CPU of a message in the busiest process, ms":
        figures.cpu_seconds_per_1000_deliveries * sockets * figures.busiest_share,
      "missing deliveries": figures.missing || undefined,
    };
  },
});

const connect = {
  title: "connects",
  async measure(stack, seconds) {
    // The memory of a connection is measured first, while the processes have none to use again.
    const crowd = await stack.bench("connect --sockets 5000 --rate 1000");
    const cpuAt = async (rate) =>
      (await stack.bench(`connect --sockets ${rate * seconds} --rate ${rate}`)).cpu_seconds_per_1000_connects;
    return {
      "memory of an idle connection, of 5,000, KiB": crowd.kib_per_socket,
      "CPU of one at 1,000 a second, ms": crowd.cpu_seconds_per_1000_connects,
      "CPU of one at 1,000 a second in the busiest process, ms":
        crowd.cpu_seconds_per_1000_connects * crowd.busiest_share,
      "CPU of one at 300 a second, ms": await cpuAt(300),
      "CPU of one at 100 a second, ms": await cpuAt(100),
      "one after another, p50, ms": (await stack.bench("connect --sockets 500")).p50_ms,
    };
  },
};

const rooms = {
  title: "joins and leaves, 32 sockets",
  async measure(stack, seconds) {
    await stack.bench("rooms --seconds 3"); // A warm-up.
    const figures = await stack.bench(`rooms --seconds ${seconds}`);
    return {
      "requests a second": figures.requests_per_second,
      "CPU of one, ms": figures.cpu_seconds_per_1000_requests,
      "CPU of one in the busiest process, ms": figures.cpu_seconds_per_1000_requests * figures.busiest_share,
    };
  },
};

/// The clients of a peer have no offset in this storm, so they get new sessions. Those of moim recover theirs.
const storm = {
  title: "1,000 clients return at once",
  measure: async (stack) => ({ "p99, ms": (await stack.bench("storm --rounds 3")).p99_ms }),
};

const recovery = {
  title: "1,000 clients return at once after a message",
  async measure(stack) {
    const figures = await stack.bench("storm --rounds 3 --message");
    return { "p99, ms": figures.p99_ms, "recovered, %": figures.recovered * 100 };
  },
};

const ramp = {
  title: "200 rooms of 5",
  async measure(stack, seconds) {
    await warmUp(stack);
    const figures = await stack.bench(
      `ramp --rooms 200 --members 5 --rate 1000 --p99-ms 250 --seconds ${Math.ceil(seconds / 3)}`,
    );
    return {
      "most messages a second with a p99 within 250 ms": figures.sustained_messages_per_second,
      "p99 at 2,000 a second, ms": figures.at_2000_p99_ms,
      "CPU of a message at 2,000 a second, ms": figures.at_2000_cpu_seconds_per_1000_messages,
    };
  },
};

const delay = (roundTrip) => ({
  title: `${roundTrip} ms between the nodes`,
  roundTrip,
  async measure(stack, seconds) {
    await warmUp(stack);
    return measureAcks(stack, seconds);
  },
});

/// This trial has a second moim, the `baseline`, in place of the peers.
const aged = {
  title: "aged cluster",
  baseline: "empty moim",
  settings: NO_USER_LIMITS,
  async measure({ name, cluster }, seconds, { roomCount, messages }) {
    const { measureAged } = await import("./aged.mjs"); // The harness reads MOIM_BIN when it is imported.
    return measureAged(cluster, { seconds, roomCount, messages: name === aged.baseline ? 0 : messages });
  },
};

export const SCENARIOS = {
  busy: [fanout("6,000 messages a second to 10 readers", 10, 6000)],
  storm: [storm],
  recovery: [recovery],
  connect: [connect],
  // The quiet room runs twice as long, because Linux counts CPU time in hundredths of a second.
  quiet: [fanout("20 messages a second to 30 readers", 30, 20, 2)],
  rooms: [rooms],
  fanout: [
    fanout("400 messages a second to 300 readers", 300, 400),
    fanout("2,000 messages a second to 300 readers", 300, 2000),
  ],
  ramp: [ramp],
  delay2: [delay(2)],
  delay40: [delay(40)],
  aged: [aged],
};
