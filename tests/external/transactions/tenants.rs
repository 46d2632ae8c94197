//! The guide's help desk, followed to the letter, keeps two tenants apart that each have a user named `admin`.

mod help_desk;

use exosphere::{
    client::{self, Client},
    live::Event,
};
use serde_json::json;

use super::{Site, next};
use crate::support::{TIMEOUT, Tower, until, within};

const PAGE: &str = include_str!("../../../docs/tenants.md");
const ASSIGNED: Event<String> = Event::new("assigned");

/// Returns the page's code blocks of a language, one after the other.
fn code(language: &str) -> String {
    let blocks = PAGE.split("```").filter_map(|block| block.strip_prefix(language));
    blocks.collect::<String>().trim_start().to_owned()
}

#[test]
fn the_code_blocks_of_the_page_make_up_the_help_desk() {
    let (_, program) = include_str!("tenants/help_desk.rs").split_once("\n\n").unwrap();
    assert_eq!(code("rust"), program);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn two_users_named_admin_get_only_what_is_their_tenants() {
    let site = Site::new().await;
    site.run(&code("sql")).await;
    site.run(
        "INSERT INTO users VALUES (1, 'admin'), (2, 'admin');
        INSERT INTO logins VALUES ('of-1', 1, 'admin'), ('of-2', 2, 'admin')",
    )
    .await;
    let tower = Tower::start(site.place.node().mount(help_desk::app(site.pool.clone()))).await;
    let mut admins = Vec::new();
    for tenant in [1, 2] {
        let builder = Client::builder([format!("ws://{}/live", tower.http)]).presence();
        let client = builder.header("Cookie", format!("session=of-{tenant}")).await.unwrap();
        let inbox = client.subscribe("@me").await.unwrap().on(ASSIGNED);
        let topic = format!("/t/{tenant}/tickets");
        let tickets = client.shared_state::<Vec<String>>(&topic).await.unwrap();
        admins.push((format!("ticket of {tenant}"), client, inbox, tickets));
    }

    for (title, _, _, tickets) in &admins {
        tickets.change::<()>("open", json!({ "title": title, "assignee": "admin" })).await.unwrap();
    }

    let refused = admins[1].1.subscribe("/t/1/tickets").await.unwrap_err();
    assert_eq!(refused.code(), Some("employees_only"));
    for (title, client, inbox, tickets) in &mut admins {
        assert_eq!(next(inbox).await, *title);
        until("the state has the ticket", || tickets.confirmed().0 == 1).await;
        assert_eq!(tickets.confirmed().1, std::slice::from_ref(title));
        let online = async {
            loop {
                if let Some(client::Event::Presence { count: count @ 1.., .. }) =
                    client.next().await
                {
                    return count;
                }
            }
        };
        assert_eq!(within(TIMEOUT, "the admin is online", online).await, 1);
    }
}
