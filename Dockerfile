# Compiles the image that `make image` builds. Needs BuildKit. docs/operations/container.md explains the targets and arguments.
ARG RUST_IMAGE=docker.io/library/rust:1.95.0-bookworm
ARG HEADSCALE_IMAGE=docker.io/headscale/headscale:0.29.3
ARG BASE=scratch
# With an existing image in place of this stage, nothing is compiled.
ARG CAUSEWAY_IMAGE=compiled

FROM ${RUST_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends libcap2-bin musl-tools
WORKDIR /src
COPY . .
ARG PROFILE=dist
# Cargo compares modification times, and the cache may be newer than sources that it was not built from.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=causeway-target,target=/src/target,sharing=locked \
    find control node ops proto -type f -exec touch {} + \
    && target=$(uname -m)-unknown-linux-musl \
    && ops/package/compile "$target" "$PROFILE" -p causeway-node -p causeway-ops \
    && cd "target/$target/$(echo "$PROFILE" | sed 's/^dev$/debug/')" \
    && install -D -t /programs causeway causewayd
ARG BASE
RUN SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || echo 0) ops/package/rootfs /programs /tmp \
    && mkdir /rootfs \
    && tar -C /rootfs -xf /tmp/rootfs.tar --xattrs --xattrs-include=security.capability

FROM ${BASE} AS compiled
COPY --from=build /rootfs /
# As in ops/package/Containerfile.
USER 65532:65532
ENV PATH=/usr/bin
WORKDIR /home/nonroot
VOLUME /var/lib/causeway
EXPOSE 80 443 3478/udp 7443
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/causeway", "container", "--"]

FROM ${CAUSEWAY_IMAGE} AS programs

# Headscale's image, with the program for `causeway link … -- headscale serve`.
FROM ${HEADSCALE_IMAGE} AS headscale
COPY --from=programs /usr/bin/causeway /usr/bin/causeway

FROM programs AS relay
