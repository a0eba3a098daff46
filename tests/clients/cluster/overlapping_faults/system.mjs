// A cluster with all features in use: chat, check, webhook, event feed and workers.
import assert from "node:assert/strict";
import { rng } from "../../harness/rng.mjs";
import { eventually } from "../../harness/wait.mjs";
import { caughtUp, checkArchive } from "./archive.mjs";
import { Backend } from "./backend.mjs";
import { Balancer } from "./balancer.mjs";
import { Chat } from "./chat.mjs";
import { EventFeed } from "./event_feed.mjs";
import { Workers } from "./workers.mjs";

/// Messages for which a stage of a fault lasts.
const STAGE_MESSAGES = 12;
/// Failed attempts that count as one message while the chat cannot work.
const ATTEMPTS_PER_MESSAGE = 4;

export class System {
  /// The first argument is that of a body of `withBackend`. `workerConfig` goes to each process of the workers.
  static async start({ cluster, backend: server, cleanup }, seed, workerConfig) {
    const backend = new Backend(server, rng(seed, "backend"));
    const balancer = new Balancer(cluster, rng(seed, "balancer"));
    cleanup(() => balancer.close());
    const feed = new EventFeed(balancer);
    cleanup(() => feed.close());
    await eventually("the event feed has a cursor", () => feed.hasCursor);
    const workers = new Workers(cluster, workerConfig);
    cleanup(() => workers.close());
    await workers.start(balancer);
    const chat = await Chat.start(balancer, seed);
    cleanup(() => chat.close());
    await chat.served();
    return Object.assign(new System(), { cluster, backend, balancer, feed, workers, chat });
  }

  /// Waits until this many more messages are acknowledged. Without a majority or the check, the clients' attempts count instead.
  progress(messages = STAGE_MESSAGES) {
    const { backend, balancer, chat } = this;
    const attempts = () => chat.failures + balancer.connections;
    const goal = { acks: chat.acks + messages, attempts: attempts() + messages * ATTEMPTS_PER_MESSAGE };
    const isOutage = () => balancer.impaired.size > 1 || backend.failing.has("check");
    return eventually(
      `${messages} more messages`,
      () => chat.acks >= goal.acks || (isOutage() && attempts() >= goal.attempts),
    );
  }

  /// Waits until everything works again, and checks the workers' sessions. Their traffic is paused afterwards.
  async healed() {
    await this.cluster.allReady();
    await this.workers.ready();
    await Promise.all([this.chat.served(), this.workers.compareSessions()]);
    await this.#readersCaughtUp();
  }

  /// Ends the traffic, and checks the whole run.
  async finish() {
    const { backend, chat, cluster, feed, workers } = this;
    const problemsOfClients = await chat.finish();
    await this.#readersCaughtUp();
    const checks = [
      problemsOfClients,
      await chat.checkHistories(cluster),
      backend.check(chat.messages),
      checkArchive("the webhook", backend.events, chat),
      checkArchive("the event feed", feed.events, chat),
      await workers.finish(),
      cluster.nodes.flatMap((node) => node.log().match(/.*panicked.*/g) ?? []),
    ];
    assert.deepEqual(
      checks.flatMap((problems) => problems.slice(0, 5)),
      [],
    );
    await cluster.stateHashes();
  }

  async #readersCaughtUp() {
    await Promise.all([
      caughtUp("the webhook", this.backend, this.chat),
      caughtUp("the event feed", this.feed, this.chat),
    ]);
  }
}
