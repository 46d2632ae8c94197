//! Goal: a reload says what it has loaded and what it has refused, and a node warns before any certificate expires.

use std::{fs, net::SocketAddr, path::PathBuf, time::Duration};

use exosphere::{Node, Security, TlsFiles};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use serde_json::{Value, json};

use crate::support::{Place, request, reserved_addr, spawn};

const TOKEN: &str = "5f0c9a1be37d48a2c6f1d09b7e24a853";

/// Writes an authority and a certificate for peers and for clients. The one that is named as `ending` has a day left.
fn certify(place: &Place, ending: &str) -> [PathBuf; 5] {
    let today = date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().unwrap();
    let params_of = |name: &str| {
        let mut params = CertificateParams::new(["exosphere".to_owned()]).unwrap();
        let role = format!("exo://{}/node", place.cluster());
        params.subject_alt_names.push(SanType::URI(role.try_into().unwrap()));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        if name == ending {
            params.not_after = today + Duration::from_hours(24);
        }
        params
    };
    let save = |name: &str, text: String| {
        fs::write(place.dir().join(name), text).unwrap();
        place.dir().join(name)
    };
    let mut params = params_of("ca.pem");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let authority = save("ca.pem", params.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(params, key);
    let [[node, node_key], [site, site_key]] = ["node.pem", "site.pem"].map(|name| {
        let key = KeyPair::generate().unwrap();
        let certificate = params_of(name).signed_by(&key, &issuer).unwrap();
        [save(name, certificate.pem()), save(&format!("{name}.key"), key.serialize_pem())]
    });
    [authority, node, node_key, site, site_key]
}

async fn start(place: &Place, ending: &str) -> (Node, SocketAddr) {
    let [authority, certificate, key, site, site_key] = certify(place, ending);
    let (control, tokens) = (reserved_addr(), place.dir().join("tokens"));
    fs::write(&tokens, TOKEN).unwrap();
    let variables = vec![
        ("EXOSPHERE_CONTROL".into(), control.to_string().into()),
        ("EXOSPHERE_CONTROL_TOKEN_FILE".into(), tokens.into()),
    ];
    let builder = place.node().security(Security::pki(authority, certificate, key));
    let node = builder.with_variables(variables).start().await.unwrap();
    spawn(node.listen("127.0.0.1:0").unwrap().tls(TlsFiles::new(site, site_key)).into_future());
    (node, control)
}

/// Returns the outcome of a reload, and whether it has loaded each kind of file.
async fn reload(control: SocketAddr) -> (Value, Value) {
    let token = format!("Authorization: Bearer {TOKEN}");
    let answer = request(control, "POST", "/api/v1/reload", &[&token], b"").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let outcome = serde_json::from_str::<Value>(&answer.body).unwrap()["nodes"][0].take();
    let files = outcome["files"].as_array().unwrap().iter();
    let loaded =
        files.map(|file| (file["kind"].as_str().unwrap(), file["loaded"].clone())).collect();
    (outcome, loaded)
}

fn warning(node: &Node, kind: &str) -> Option<String> {
    let mut warnings = node.report().warnings.into_iter();
    warnings.find(|warning| warning.kind == kind).map(|warning| warning.message)
}

#[tokio::test]
async fn a_reload_says_which_files_it_has_loaded_and_which_it_has_refused() {
    let place = Place::new("reload-files");
    let (node, control) = start(&place, "none").await;
    let all = json!({ "peer_certificate": true, "tls_certificate": true, "tokens": true });
    for (file, kind) in
        [("node.pem", "peer_certificate"), ("site.pem", "tls_certificate"), ("tokens", "tokens")]
    {
        let path = place.dir().join(file);
        let good = fs::read(&path).unwrap();
        fs::write(&path, "half").unwrap();
        let (outcome, loaded) = reload(control).await;
        let mut expected = all.clone();
        expected[kind] = json!(false);
        assert_eq!((loaded, &outcome["ok"]), (expected, &json!(false)));
        assert!(
            outcome["error"].as_str().unwrap().to_lowercase().contains(&file[..5]),
            "{outcome}"
        );
        assert_eq!(warning(&node, "tls_file").is_some(), file == "site.pem");

        fs::write(&path, good).unwrap();
        let (outcome, loaded) = reload(control).await;
        assert_eq!((loaded, &outcome["ok"]), (all.clone(), &json!(true)));
    }
    assert_eq!(warning(&node, "certificate_expiry"), None);
}

#[tokio::test]
async fn a_node_warns_before_any_of_its_certificates_expires() {
    for ending in ["ca.pem", "node.pem", "site.pem"] {
        let place = Place::new("expiry");
        let (node, control) = start(&place, ending).await;
        assert_eq!(reload(control).await.0["ok"], true);
        let warning = warning(&node, "certificate_expiry").expect(ending);
        assert!(warning.contains(&format!("{ending}: expires at 2")), "{warning}");
    }
}
