//! The library as applications use it, including user-reported problems, error messages and the manual.

mod access;
mod app;
#[cfg(feature = "control")]
mod atmosphere_admin;
mod bad_input;
#[cfg(feature = "control")]
mod browsers;
mod channels;
mod embedding;
#[cfg(feature = "control")]
mod errors;
mod examples;
mod fair_shares;
mod guarantees;
mod handlers;
mod holders;
mod hooks;
mod lessons;
mod listen;
#[cfg(feature = "control")]
mod live;
mod manual;
#[cfg(all(feature = "live", feature = "sim"))]
mod one_view;
mod patterns;
mod postman;
#[cfg(feature = "sim")]
mod presence;
#[cfg(feature = "sim")]
mod publishing;
mod reading;
mod remembered;
mod rights;
mod security;
#[cfg(feature = "sim")]
mod sim;
#[cfg(all(feature = "live", feature = "sim"))]
mod sim_app;
#[cfg(all(feature = "live", feature = "sim"))]
mod sim_checks;
#[cfg(all(feature = "live", feature = "sim"))]
mod sim_service;
#[cfg(all(feature = "sim", feature = "socketio"))]
mod sim_socketio;
mod slow_consumers;
#[cfg(feature = "sim")]
mod streams;
mod subscriptions;
#[cfg(all(feature = "control", feature = "sim"))]
mod tutorial;
