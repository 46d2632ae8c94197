//! A node that cannot reach the cluster it was told to join is not ready.

use std::{net::SocketAddr, time::Duration};

use exosphere::{Node, Security};

use crate::support::{Place, TIMEOUT, get, serve, within};

async fn says(http: SocketAddr, status: u16, text: &str) {
    let said = async {
        loop {
            let answer = get(http, "/healthz").await;
            if answer.status == status && answer.body.contains(text) {
                return;
            }
            assert_ne!(answer.status, 200, "it is ready instead of {text:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, text, said).await;
}

#[tokio::test]
async fn only_a_node_that_has_met_its_seed_is_ready() {
    let place = Place::new("ready");
    let builder = |secret| {
        Node::builder(place.cluster()).security(Security::secret([secret; 32])).bind("127.0.0.1:0")
    };
    let first = builder(1).start().await.unwrap();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for (secret, seed, status, text) in [
        (2, first.addr(), 503, "another secret"),
        (3, silent.local_addr().unwrap(), 503, "none has answered"),
        (1, first.addr(), 200, "ok"),
    ] {
        let node = builder(secret).seed(seed.to_string()).start().await.unwrap();
        let http = serve(&node);
        says(http, status, text).await;
        assert_eq!(get(http, "/livez").await.status, 200);
    }
    // This node accepts its seed, so its own half of the handshake succeeds.
    let both = Security::secret([4; 32]).accepting(Security::secret([1; 32]));
    let node = builder(4).security(both).seed(first.addr().to_string()).start().await.unwrap();
    says(serve(&node), 503, "another secret").await;
    says(serve(&first), 200, "ok").await;
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_with_a_wrong_password_for_its_backplane_is_not_ready() {
    crate::support::require_program("redis-server");
    let arguments =
        ["--port", "PORT", "--bind", "127.0.0.1", "--save", "", "--requirepass", "right"];
    let broker = crate::support::Broker::start("redis-server".into(), &arguments).await;
    let place = Place::new("password");
    for (password, status, text) in
        [("wrong", 503, "never reached its backplane"), ("right", 200, "ok")]
    {
        let url = format!("redis://:{password}@127.0.0.1:{}", broker.port);
        let node = place.node().backplane(url).start().await.unwrap();
        says(serve(&node), status, text).await;
    }
}
