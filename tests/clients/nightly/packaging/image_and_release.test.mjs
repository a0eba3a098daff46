// Builds the whole Dockerfile, and runs the image. The image's program then becomes a release, which saves a second build.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client } from "../../harness/client.mjs";
import { readComposeFile } from "../../harness/compose_file.mjs";
import { debianSystem } from "../../harness/debian.mjs";
import { startDevCluster } from "../../harness/dev_cluster.mjs";
import { skipWithout } from "../../harness/installed.mjs";
import { run } from "../../hosts/command.mjs";
import { runInSandbox, skipWithoutHosts } from "../../hosts/sandbox.mjs";
import { IMAGE_CARGO_HOME, IMAGE_TOOLCHAIN, ROOT, buildImage } from "./build_image.mjs";

const skip =
  (process.getuid() !== 0 && "needs root") ||
  skipWithout("buildah", "debootstrap", "dpkg-shlibdeps") ||
  skipWithoutHosts();
const [, VERSION] = readFileSync(join(ROOT, "Cargo.toml"), "utf8").match(/^version = "(.*)"/m);
const ARTIFACTS = join(ROOT, "target/artifacts");

test("the Dockerfile builds an image", { skip }, async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-image-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const image = await buildImage(folder, { PROFILE: "dev", MOIM_COMMIT: "0123abc" });
  assert.equal(await run("chroot", [image.root, "moim", "--version"]), `moim ${VERSION}+0123abc`);
  assert.match(
    readFileSync(join(image.root, "usr/share/doc/moim/THIRD-PARTY"), "utf8"),
    /^=+ socketioxide v.*\s+Copyright/m,
  );
  const architecture = await run("dpkg", ["--print-architecture"]);
  const name = `moim-${VERSION}-linux-${architecture}`;
  const [archive, tarball, deb] = [`${name}.tar.gz`, `moim-${VERSION}.tgz`, `moim_${VERSION}_${architecture}.deb`];

  await t.test("the nodes of compose.yaml are recreated, and no client misses anything", async (t) => {
    const trial = { trial: "../nightly/packaging/compose_trial.mjs", image, compose: readComposeFile() };
    const { failures, summary } = await runInSandbox(trial);
    assert.deepEqual(failures, []);
    t.diagnostic(summary);
  });

  await t.test("release.sh makes the archive, the Debian package, the npm tarball and their checksums", async () => {
    // git gets an empty repository, because the checkout may have this tag on an older commit.
    const env = { ...process.env, GIT_DIR: join(folder, "git"), DPKG_DEB_COMPRESSOR_TYPE: "none" };
    await run("git", ["init"], { env, cwd: folder });
    await run(join(ROOT, "scripts/release.sh"), [`v${VERSION}`, join(image.root, "usr/bin/moim")], { env });
    const checked = await run("sha256sum", ["--check", "--strict", `SHA256SUMS-linux-${architecture}`], {
      cwd: ARTIFACTS,
    });
    assert.deepEqual(checked.split("\n").sort(), [archive, tarball, deb].map((file) => `${file}: OK`).sort());
    assert.match(await run("dpkg-deb", ["--contents", join(ARTIFACTS, deb)]), /usr\/share\/doc\/moim\/THIRD-PARTY/);
    assert.equal(
      JSON.parse(await run("tar", ["-xOf", join(ARTIFACTS, tarball), "package/package.json"])).version,
      VERSION,
    );
  });

  const system = join(folder, "bare");
  await t.test("the archive has completions and licences, and no path of the build", async () => {
    await run("cp", ["--archive", debianSystem(), system]);
    await run("chroot", [system, "tar", "-xzC", "/opt"], { input: readFileSync(join(ARTIFACTS, archive)) });
    const path = (file) => join(system, "opt", name, file);
    assert.deepEqual(readdirSync(path("completions")), ["_moim", "moim.bash", "moim.fish"]);
    assert.deepEqual(readdirSync(path("licenses")), ["LICENSE-APACHE", "LICENSE-MIT", "THIRD-PARTY"]);
    assert.match(
      readFileSync(path("licenses/THIRD-PARTY"), "utf8"),
      /^=+ tokio v.*: MIT\s+-+ LICENSE[^=]*Permission is hereby granted/m,
    );
    const program = readFileSync(path("moim"));
    assert.deepEqual(
      [IMAGE_CARGO_HOME, IMAGE_TOOLCHAIN, "/moim/src", "/moim/raft", "/moim/target"].filter((built) =>
        program.includes(built),
      ),
      [],
    );
  });

  await t.test("an ordinary user runs moim dev from the archive, on a bare Debian without Rust", async (t) => {
    const { url } = await startDevCluster(t, [
      "chroot",
      "--userspec=nobody",
      system,
      "env",
      "--ignore-environment",
      `/opt/${name}/moim`,
    ]);
    const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(url, { user })));
    for (const client of [ada, bob]) await client.ok("join", "lobby");
    await ada.ok("message", { room: "lobby", text: "hello" });
    await bob.next("message", ({ text }) => text === "hello");
  });
});
