//! A call that has committed runs again, because its node has died before it could answer.

use exosphere::client::Client;

use super::{ADDED, Site, next, until_true};
use crate::support::{Chat, TIMEOUT, reserved_addr, within};

/// Makes the commit of the item "slow" wait for the advisory lock 7.
const SLOW_COMMIT: &str = "
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
        AS $$ BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON items INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.text = 'slow') EXECUTE FUNCTION wait()";

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_call_whose_node_dies_in_its_commit_gives_no_gap() {
    let site = Site::new().await;
    site.run(SLOW_COMMIT).await;
    let addresses = [reserved_addr(), reserved_addr()];
    let urls = addresses.map(|address| format!("ws://{address}/live"));
    let start = async |at: usize| {
        let args = [&addresses[at].to_string(), "second-runs", &site.server.url()];
        let node = Chat::spawn_program(env!("CARGO_BIN_EXE_released-orders"), &site.place, &args);
        let connecting = Client::builder([&urls[at]]).retry_first_connection();
        drop(within(TIMEOUT, "the program serves", connecting.connect()).await.unwrap());
        node
    };
    let mut first = start(0).await;
    let guest = Client::builder(&urls).await.unwrap();
    let _second = start(1).await;
    let list = guest.shared_state("/list/1").reduce(ADDED, Vec::push).await.unwrap();
    let mut added = list.on(ADDED);
    let holder = site.server.answers().await;
    holder.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();
    let dying = async {
        let waits = "EXISTS (SELECT FROM pg_locks WHERE objid = 7 AND NOT granted)";
        until_true(&site.server, waits).await;
        first.signal(rustix::process::Signal::STOP);
        holder.batch_execute("SELECT pg_advisory_unlock(7)").await.unwrap();
        until_true(&site.server, "EXISTS (SELECT FROM items)").await;
        first.kill().await;
    };

    tokio::join!(list.change::<i64>("add", "slow"), dying).0.unwrap();
    list.change::<i64>("add", "next").await.unwrap();

    assert_eq!([next(&mut added).await, next(&mut added).await], ["slow", "next"]);
    assert_eq!(site.items().await, ["slow", "next"]);
}
