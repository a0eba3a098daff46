// Builds scripts/deploy/Dockerfile with buildah, which needs no engine. Stand-ins from debootstrap replace the base images, so no
// registry is needed either. The build takes this machine's Rust and its downloaded crates.
import { cpSync, existsSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { debianSystem } from "../../harness/debian.mjs";
import { run } from "../../hosts/command.mjs";

export const ROOT = fileURLToPath(new URL("../../../../", import.meta.url));
/// The folders of Rust in the image "rust".
export const [IMAGE_CARGO_HOME, IMAGE_TOOLCHAIN] = ["/usr/local/cargo", "/usr/local/rustup"];
const PATH = "/usr/sbin:/usr/bin:/sbin:/bin";
const IN_CHECKOUT = { cwd: ROOT, timeout: 5_400_000 };

/// Builds the image in `folder` with these build arguments. Returns its file system and its configuration.
export async function buildImage(folder, buildArguments) {
  const storage = [`--root=${folder}/images`, `--runroot=${folder}/run`, "--storage-driver=vfs"];
  const buildah = (...args) => run("buildah", [...storage, ...args], IN_CHECKOUT);
  const baseImage = async (name, system, ...variables) => {
    const container = await buildah("from", "scratch");
    await run("cp", ["--archive", `${system}/.`, await buildah("mount", container)]);
    await buildah("config", ...variables.map((variable) => `--env=${variable}`), container);
    await buildah("commit", "--rm", container, `localhost/${name}`);
    return `localhost/${name}`;
  };
  const rustVariables = [
    `PATH=${IMAGE_TOOLCHAIN}/bin:${PATH}`,
    `CARGO_HOME=${IMAGE_CARGO_HOME}`,
    "CARGO_NET_OFFLINE=true",
    "CARGO_INCREMENTAL=0",
  ];
  const baseImages = {
    BUILD_IMAGE: await baseImage("rust", debianSystem("ca-certificates", "gcc", "libc6-dev"), ...rustVariables),
    RUNTIME_IMAGE: await baseImage("debian", debianSystem(), `PATH=${PATH}`),
  };

  const toolchain = await run("rustc", ["--print", "sysroot"], IN_CHECKOUT);
  await run("cargo", ["fetch", "--locked"], IN_CHECKOUT);
  for (const part of ["config.toml", "registry/cache", "registry/index"]) {
    const source = join(process.env.CARGO_HOME ?? join(homedir(), ".cargo"), part);
    if (existsSync(source)) cpSync(source, join(folder, "cargo", part), { recursive: true });
  }
  await buildah(
    "build",
    "--isolation=chroot",
    "--format=docker",
    "--pull-never",
    "--ulimit=nofile=1024:1024",
    `--volume=${folder}/cargo:${IMAGE_CARGO_HOME}`,
    `--volume=${toolchain}:${IMAGE_TOOLCHAIN}:ro`,
    ...Object.entries({ ...baseImages, ...buildArguments }).map(([name, value]) => `--build-arg=${name}=${value}`),
    "--file=scripts/deploy/Dockerfile",
    "--tag=moim",
    ".",
  );
  const { config } = JSON.parse(await buildah("inspect", "--type=image", "moim")).Docker;
  return { root: await buildah("mount", await buildah("from", "--pull-never", "moim")), config };
}
