//! The examples in a browser, and the files that deploy one of them.

use std::{ffi::OsStr, fs, path::PathBuf, process::Command};

use crate::support;

async fn drive(driver: &str, example: &str) {
    support::require_program("nginx");
    let chromium = support::chromium();
    let (driver, program) = (format!("pages/examples/{driver}.mjs"), support::example(example));
    let mut command =
        support::node_js(&[&driver, program.to_str().unwrap(), "--chromium", &chromium]);
    assert!(command.status().await.unwrap().success());
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_page_of_notifications_signs_in_and_shows_what_its_user_has_missed() {
    drive("notifications", "notifications").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_page_of_hello_fits_a_phone_and_outlives_its_nodes_in_time() {
    drive("hello", "hello").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_page_of_plant_stops_a_machine_and_keeps_its_alarm_through_a_kill_of_all_nodes() {
    drive("plant", "plant").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn two_pages_of_tills_order_the_last_portion_and_only_one_gets_it() {
    drive("tills", "tills").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_page_of_the_readme_outlives_its_node_and_misses_nothing() {
    drive("readme", "rooms").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_python_job_notifies_a_user_once_through_the_systems_nginx_and_a_kill() {
    support::require_program("nginx");
    notify_through("nginx".as_ref(), "plain").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_python_job_notifies_a_user_once_through_nginx_with_fast_failover_and_a_kill() {
    let nginx = support::installed("nginx-1.31.1", "nginx", "RECENT_NGINX");
    notify_through(nginx.as_ref(), "fast").await;
}

async fn notify_through(nginx: &OsStr, failover: &str) {
    require_namespaces().await;
    let chromium = support::chromium();
    let mut command = isolated(&["node", "pages/examples/notifications-deployment.mjs"]);
    command.arg(support::example("notifications")).arg(nginx).args(["--chromium", &chromium]);
    command.args(["--failover", failover]);
    assert!(command.status().await.unwrap().success());
}

/// Returns a command that runs in `tests/clients`, with its own network.
fn isolated(args: &[&str]) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("bash");
    command.current_dir(support::repository().join("tests/clients"));
    command.arg("support/isolated.sh").args(args).kill_on_drop(true);
    command
}

/// Fails unless `isolated` works here.
async fn require_namespaces() {
    let works = isolated(&["true"]).status().await.is_ok_and(|status| status.success());
    assert!(works, "a test network needs Linux with user namespaces, `unshare` and `ip`");
}

fn deploy_folder() -> PathBuf {
    support::repository().join("examples/notifications/deploy")
}

#[test]
fn the_deployment_files_name_only_variables_that_exist() {
    let table = fs::read_to_string(support::repository().join("docs/settings.md")).unwrap();
    for file in ["Dockerfile", "compose.yml", "kubernetes.yml", "statefulset.yml"] {
        let text = fs::read_to_string(deploy_folder().join(file)).unwrap();
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let names: Vec<_> = words.filter(|word| word.starts_with("EXOSPHERE")).collect();
        assert!(!names.is_empty(), "{file}");
        for name in names {
            assert!(table.contains(&format!("`{name}`")), "{file}: {name}");
        }
    }
}

#[test]
#[ignore = "full tier: other software"]
fn the_deployment_files_pass_their_validators() {
    let home = "kubernetes-validate-1.37.0";
    for (name, args) in [
        ("hadolint", "Dockerfile"),
        ("check-jsonschema", "--builtin-schema vendor.compose-spec compose.yml"),
        ("kubernetes-validate", "--strict kubernetes.yml statefulset.yml"),
    ] {
        let variable = name.to_uppercase().replace('-', "_");
        let program = support::installed(home, name, &variable);
        let mut command = Command::new(program);
        let output = command.args(args.split(' ')).current_dir(deploy_folder()).output().unwrap();
        assert!(output.status.success(), "{name}: {output:?}");
    }
}

#[test]
#[ignore = "full tier: other software"]
fn haproxy_accepts_its_deployment_file_without_a_warning() {
    support::require_program("haproxy");
    let mut command = Command::new("haproxy");
    command.args(["-c", "-dW", "-f", "haproxy.cfg"]).current_dir(deploy_folder());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_usual_stack_works_with_next_js_a_compressing_proxy_jest_and_a_lan_address() {
        drive("usual-stack", "rooms").await;
    }

    /// Goal: the manual's component shows an answer exactly, through a reload and a kill of the reader's node behind a plain
    /// nginx.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn a_page_shows_a_streamed_answer_exactly_through_a_reload_and_a_kill() {
        drive("ai-sdk", "ai_sdk").await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn pages_and_hooks_follow_a_stream_and_end_their_questions_through_reloads_and_kills() {
        drive("answers", "answers").await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn clients_behind_nginx_with_fast_failover_get_past_a_frozen_node_in_time() {
        let nginx = support::installed("nginx-1.31.1", "nginx", "RECENT_NGINX");
        require_namespaces().await;
        let mut command = isolated(&["node", "drivers/script/past-a-frozen-node.mjs"]);
        command.arg(support::example("notifications")).arg(nginx);
        assert!(command.status().await.unwrap().success());
    }
}
