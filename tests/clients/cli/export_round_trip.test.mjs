// A seeded property: after a random chat is exported and imported into a new cluster, each user sees the same there.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CAN_ALL, updated } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { Cluster, withCluster } from "../harness/cluster.mjs";
import { change, exported, importInto } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";
import { rng } from "../harness/rng.mjs";
import { newSecret, token } from "../harness/tokens.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-export-"));
after(() => rmSync(folder, { recursive: true }));
const [key, keys] = [newSecret(), join(folder, "key")];
writeFileSync(keys, key);

const SEEDS = process.env.MOIM_TEST_NIGHTLY ? 40 : 4;
const STEPS = 500;
const options = {
  auth: "jwt",
  settings: {
    ...CAN_ALL,
    namespaces: "/,/group-chat",
    "jwt.keys": keys,
    "user-info": "info",
    "history.size": 12,
    "text-type": "any",
  },
};
const [NAMESPACES, USERS, ROOMS] = [
  ["/", "/group-chat"],
  ["ada", "bob", "cy", "디", "erased"],
  ["open", "open 방", 'open"3', "private"],
];
const TEXTS = ["hello", 'two\nlines \\n "quoted"', "😀\u2028\u0000", "", 1.5, { nested: [null] }];

/// Only the first token has `info`, so a profile in the new cluster must come from the export.
const connect = (node, ns, user, claims) =>
  Client.ready(node.url, {
    ns,
    user,
    auth: { token: token(key, { sub: user, rooms: ["open*", "@*"], exp: Date.now() / 1000 + 3600, ...claims }) },
  });
const connectAll = (node, users, claimsOf = () => ({})) =>
  Promise.all(NAMESPACES.flatMap((ns) => users.map((user) => connect(node, ns, user, claimsOf(user)))));

/// Makes random requests. Many are refused, as those of real clients are.
async function chat(node, clients, random, steps) {
  const sent = [];
  for (let step = 0; step < steps; step++) {
    const message = random.pick(sent.slice(-12)) ?? { author: clients[0], room: "open", id: "00000000001" };
    const [target, ns] = [
      { room: message.room, id: message.id },
      random.chance(0.7) ? message.author.ns : random.pick(NAMESPACES),
    ];
    const [client, room, user, text] = [clients.filter((each) => each.ns === ns), ROOMS, USERS, TEXTS].map(random.pick);
    const admin = (path, body, method = "POST") =>
      http(node.admin, `/v1/${path.map(encodeURIComponent).join("/")}?ns=${ns}`, { method, body });
    const send = async (payload) => {
      const ack = await client.request("message", {
        ...payload,
        text,
        ...(random.chance(0.3) && { replyTo: message.id, type: "reply", mid: `m${step}` }),
      });
      if (ack.ok) sent.push({ author: client, room: ack.room ?? room, id: ack.id });
    };
    const actions = [
      [10, () => client.request("join", room)],
      [2, () => client.request("leave", random.pick([room, message.room]))],
      [30, () => send({ room })],
      [8, () => send({ to: user })],
      [6, () => message.author.request("edit", { ...target, text })],
      [
        14,
        () => client.request("react", { ...target, emoji: random.pick(["👍", "❤️", "❤"]), remove: random.chance(0.2) }),
      ],
      [3, () => message.author.request("delete", target)],
      [10, () => client.request("read", target)],
      [2, () => client.request("block", { user, remove: random.chance(0.4) })],
      [4, () => admin(["users", user, "join"], { room })],
      [
        2,
        () =>
          admin(["rooms", random.pick([room, message.room, "only data"]), "data"], { data: random.pick([text, null]) }),
      ],
      [2, () => admin(["rooms", room, "messages"], { text })],
      [2, () => admin(["rooms", message.room, "messages", message.id], { text, revision: step })],
      [
        3,
        () =>
          http(node.admin, "/v1/import", {
            method: "POST",
            body: { rooms: [{ ns, room, messages: [{ user, text, at: Date.now() - 3_600_000 }] }] },
          }),
      ],
      [1, () => change(node, `/v1/users/spammer${step}/ban`, { reason: "spam", for: random.pick(["1d", null]) })],
      [0.3, () => admin(["rooms", message.room], undefined, "DELETE")],
    ];
    await actions[random.weighed(actions.map(([weight]) => weight))][1]();
  }
}

/// Everything that a client can ask for.
async function viewOf(client) {
  const { rooms, joinTimes } = await client.ok("rooms", { details: true, session: true });
  const view = { rooms, joinTimes, blocks: await client.ok("blocks") };
  for (const to of USERS) view[`@${to}`] = await client.request("history", { to });
  for (const { room } of rooms) {
    const { messages } = await client.ok("history", { room });
    const reactions = messages
      .filter(({ moim }) => moim?.reactions)
      .map(({ id }) => client.request("reactions", { room, id }));
    view[room] = {
      messages,
      reactions: await Promise.all(reactions),
      afterFirst: await client.request("history", { room, after: messages[0]?.id }),
      cache: await updated(client, room, { messages: new Map() }),
      users: await client.request("users", { room, details: true }),
      receipts: await client.request("receipts", { room }),
    };
  }
  return view;
}

async function viewsOf(node, clients) {
  // The list of rooms stores its user's pending read marks, which the others see as receipts.
  await Promise.all(clients.map((client) => client.ok("rooms", { details: true })));
  return { users: await Promise.all(clients.map(viewOf)), bans: await node.cluster.list(node, "/v1/bans", "bans") };
}

const covered = new Set();
for (let seed = 1; seed <= SEEDS; seed++) {
  // The positions of a cluster follow the time of its start, so the ids are below or above those of the importing cluster.
  const isTargetOlder = seed % 2 === 0;
  test(
    `round trip with seed ${seed}`,
    withCluster({ ...options, nodes: isTargetOlder ? 3 : 1 }, async ({ cluster, cleanup }) => {
      const later = await Cluster.start({ ...options, nodes: 1 });
      cleanup(() => later.destroy());
      const [source, target] = (isTargetOlder ? [later, cluster] : [cluster, later]).map(({ nodes }) => nodes[0]);
      const all = await connectAll(source, USERS, (user) => ({ info: { name: user } }));
      const [random, clients] = [rng(seed, "export"), all.filter(({ user }) => user !== "erased")];
      await chat(source, all, random, STEPS);
      await change(source, "/v1/users/erased", undefined, "DELETE");
      const before = await viewsOf(source, clients);

      const first = await exported(source);
      assert.doesNotMatch(await importInto(target, first.text), /warning|Skipped/);
      // The profile of a user without a room ends with its session.
      const hasRoom = ({ ns, user }) =>
        first.lines.some((line) => line.type === "member" && line.ns === ns && line.user === user);
      assert.deepEqual(
        (await exported(target)).lines.slice(1, -1),
        first.lines.slice(1, -1).filter((line) => line.type !== "profile" || hasRoom(line)),
      );
      const moved = await connectAll(target, USERS.slice(0, -1));
      assert.deepEqual(await viewsOf(target, moved), before);

      // The imported rows are trimmed, edited and deleted like any others, and all nodes agree on them.
      await chat(target, moved, random, STEPS / 2);
      await target.cluster.stateHashes();
      first.lines.forEach((line) => Object.keys(line).forEach((field) => covered.add(`${line.type}.${field}`)));
      before.users
        .flatMap(({ rooms }) => rooms)
        .forEach(({ unread, read }) => unread > 0 && read && covered.add("unread after a mark"));
    }),
  );
}

test("the random chats have every kind of data", () => {
  const wanted = [
    "room.data",
    "room.users",
    "room.expired",
    "room.imported",
    "message.fields",
    "message.edited",
    "message.revision",
    "message.reactions",
    "deletion.id",
    "member.user",
    "import_keys.keys",
    "grant.room",
    "read.room",
    "block.user",
    "profile.info",
    "ban.user",
    "unread after a mark",
  ];
  assert.deepEqual(
    wanted.filter((kind) => !covered.has(kind)),
    [],
  );
});
