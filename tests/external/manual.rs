//! Runs the Rust examples of those pages of the manual that need a database or a broker's feature.

#[cfg(doctest)]
#[doc = include_str!("../../docs/grpc.md")]
#[doc = include_str!("../../docs/handlers.md")]
#[doc = include_str!("../../docs/postgres.md")]
#[doc = include_str!("../../docs/shared-state.md")]
#[doc = include_str!("../../docs/socket-io.md")]
#[doc = include_str!("../../docs/typescript.md")]
struct Manual;
