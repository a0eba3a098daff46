# Image of one node, for Docker and Podman. Guide: src/docs/operate/containers.md. From the project's root:
#
#   docker build --file scripts/deploy/Dockerfile --build-arg MOIM_COMMIT="$(git rev-parse --short HEAD)" --tag moim .
#   docker run --stop-timeout 45 --publish 3000:3000 --volume moim:/var/lib/moim moim serve --auth open
#
# Podman needs "--format docker" for the build, because its own format has no HEALTHCHECK.
#
# A stop moves the clients to the other nodes, which may take 30 s (drain.deadline). Docker kills a container after 10 s, unless
# --stop-timeout (in a Compose file: stop_grace_period) says otherwise.

# The base images. The glibc of RUNTIME_IMAGE must not be older than that of BUILD_IMAGE.
ARG BUILD_IMAGE=rust:1.100-slim-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
# The argument of scripts/build-dist.sh: dist makes the fastest program, while release and dev compile sooner.
ARG PROFILE=dist
RUN if [ "$PROFILE" = dist ]; then rustup component add llvm-tools; fi
WORKDIR /moim
COPY Cargo.toml Cargo.lock LICENSE-APACHE LICENSE-MIT ./
COPY raft raft
COPY src src
COPY scripts/build-dist.sh scripts/build-dist.sh
COPY scripts/licenses.sh scripts/licenses.sh
COPY scripts/train.sh scripts/train.sh
# Cargo.toml names a workspace member and examples in these folders. They are not compiled.
COPY tests/peer tests/peer
COPY tests/library tests/library
# Appended to the version, so that operators see which build each node runs.
ARG MOIM_COMMIT=
RUN scripts/build-dist.sh "$PROFILE" && strip target/dist/moim && scripts/licenses.sh licenses

FROM ${RUNTIME_IMAGE}
# Certificates that are trusted when moim calls your backend or fetches keys.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /moim/target/dist/moim /usr/bin/moim
COPY --from=build /moim/licenses /usr/share/doc/moim
RUN install --directory --owner=10001 --group=10001 --mode=0700 /var/lib/moim
USER 10001:10001
VOLUME /var/lib/moim
# The marker of the data folder lies beside it, so the folder is one level down.
ENV MOIM_DATA=/var/lib/moim/node
# Exports, imports and piped backups need temporary files, and with a read-only root only the volume is writable.
ENV TMPDIR=/var/lib/moim
EXPOSE 3000 3200
# This checks /livez, not /readyz: a node that waits for the others is healthy, and some orchestrators replace one that is not.
# With node.take-votes, /livez fails until a new node has copied the data, so the start period must be longer than that.
HEALTHCHECK --start-period=5m CMD ["moim", "probe"]
ENTRYPOINT ["moim"]
CMD ["serve"]
