//! The OpenAPI description of the HTTP API is valid, and the API keeps to it, whatever the request.
//!
//! `EXAMPLES=2000` tries each operation 2000 times, which takes some minutes.

use std::process::Stdio;

use crate::control::licenses::{grant, licensed};
use crate::support::{Client, Place, Tower, publish, schemathesis};
use tokio::process::Command;

/// The checks: no response may be a server error, or differ from the description.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
     response_schema_conformance,response_headers_conformance";

async fn run(command: &mut Command) {
    let ended = command.stdin(Stdio::null()).kill_on_drop(true).output().await.unwrap();
    let said = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{said}\n{}", String::from_utf8_lossy(&ended.stderr));
    println!("{said}");
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_openapi_description_is_valid_and_matches_the_api() {
        let program = schemathesis();
        let place = Place::new("openapi");
        let grant = grant(3, 0, 9);
        let plan = |builder| licensed(builder, &grant).route("/chat/{room}", publish);
        let [tower, ..] = Tower::three(&place, plan).await;
        let mut client = Client::new(tower.http, "/chat/a").await;
        client.send("hello").await;
        assert_eq!(client.text().await, "hello");

        let described = tower.get("/api/v1/openapi.json").await;
        let file = place.dir().join("openapi.json");
        std::fs::write(&file, described.to_string()).unwrap();
        let validator = program.with_file_name("openapi-spec-validator");
        run(Command::new(validator).arg(&file)).await;

        let examples = std::env::var("EXAMPLES").unwrap_or_else(|_| "5".to_owned());
        let mut tried = Command::new(program);
        tried
            .args(["run", &format!("http://{}/api/v1/openapi.json", tower.control)])
            .args(["--header", "Authorization: Bearer the token of admins"])
            .args(["--checks", CHECKS, "--max-examples", &examples, "--workers", "1"])
            .arg("--generation-deterministic")
            .args(["--phases", "examples,coverage,fuzzing", "--request-timeout", "10"])
            .args(["--suppress-health-check", "all"])
            // Draining would end the node under test.
            .args(["--exclude-path-regex", "/drain$"])
            .current_dir(place.dir());
        run(&mut tried).await;
    }
}
