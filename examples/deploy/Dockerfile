# The image of every node. It contains only the binary `qmesh` from this repository.
#
#   docker build --file examples/deploy/Dockerfile --tag qmesh:dev .        # from the root; needs BuildKit
#
# BASE needs only glibc and /bin/sh. BINARY names the stage or image that contains /qmesh. If you supply your
# own, nothing is compiled and RUST is not pulled.
ARG RUST=rust:1.100.0-slim-trixie@sha256:6f14b2b4b278ec0d50aa1d69541c304ce0f95e0f6268487aa9924af1c2e9aebe
ARG BASE=debian:trixie-slim@sha256:d7e12182ce18b85b93007c1dedf31f2d29e01ccf3182cc4017c709b6259bc132
ARG BINARY=build

FROM ${RUST} AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked -p qmesh-cli && cp target/dist/qmesh /qmesh

FROM ${BINARY} AS binary

FROM ${BASE}
COPY --from=binary --chmod=0755 /qmesh /usr/local/bin/qmesh
# A numeric id, so that Kubernetes can verify that the user is not root.
USER 10001:10001
# WORKDIR creates the directory for this user, who then also owns a new volume that is mounted there.
WORKDIR /data
WORKDIR /
ENV QMESH_DATA_DIR=/data
# SIGTERM starts a drain. qmesh is PID 1, and has no children.
STOPSIGNAL SIGTERM
ENTRYPOINT ["qmesh"]
