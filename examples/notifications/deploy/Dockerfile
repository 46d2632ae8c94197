# From the top of the repository:
#
#     docker build --file examples/notifications/deploy/Dockerfile --tag notifications .
#
# For your own application, leave out `--example notifications`, and copy `target/release/NAME`.
# The build sees only your project's folder. So depend on exosphere by `git`, or by a `path` inside that folder.

FROM rust:1.100-trixie AS build
WORKDIR /source
COPY . .
# Slower to build, and faster to run. The program also has mimalloc as its allocator.
ENV CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 CARGO_PROFILE_RELEASE_DEBUG=false
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --release --locked --example notifications \
    && install --strip target/release/examples/notifications /app

# Add the package `ca-certificates` if the nodes reach a broker over TLS.
FROM debian:trixie-slim
RUN install --directory --owner 65534 --group 65534 --mode 700 /data
COPY --from=build /app /usr/local/bin/app
USER 65534:65534
ENV EXOSPHERE_HTTP=0.0.0.0:8080
# Clients, Tower Control, and other nodes.
EXPOSE 8080 7080 5701/udp
# Without a shell in between, the program gets SIGTERM, and drains.
ENTRYPOINT ["app"]
