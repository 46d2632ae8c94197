//! Tests that the keys and beacons of a cluster are those in `proto-notes.md`, which released versions derive too.

use std::{fs, net::SocketAddr};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    hmac,
};
use webpki::EndEntityCert;

use super::{
    identity::{ChannelBinding, NodeKey, SERVER_NAME, TlsIdentity},
    keys::Keys,
    secret::Secret,
};
use crate::{
    cluster::{
        Security,
        beacon::{Beacon, Kind},
        endpoint::EndpointSettings,
    },
    id::NodeId,
    proto::derived,
};

fn keys() -> Keys {
    Keys::derive(&Secret::from_bytes((0..32).collect()).unwrap(), "chat")
}

fn addr() -> SocketAddr {
    "127.0.0.1:5701".parse().unwrap()
}

#[test]
fn a_secret_gives_the_released_keys() {
    let keys = keys();
    assert_eq!(derived::bytes("key tag"), keys.tag());
    assert_eq!(derived::bytes("key authority"), keys.authority());
    assert_eq!(derived::bytes("key cookies"), keys.cookies());
    assert_eq!(derived::bytes("key connection ids"), keys.connection_ids(addr()).to_le_bytes());

    // `ring` does not show the bytes of the other two keys, so compare what they sign.
    let reset = hmac::Key::new(hmac::HMAC_SHA256, &derived::bytes("key reset"));
    assert_eq!(hmac::sign(&keys.reset(addr()), b"").as_ref(), hmac::sign(&reset, b"").as_ref());
    let seal = |key: &LessSafeKey| {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut []).unwrap()
    };
    let beacon = UnboundKey::new(&CHACHA20_POLY1305, &derived::bytes("key beacon")).unwrap();
    assert_eq!(seal(keys.beacon()).as_ref(), seal(&LessSafeKey::new(beacon)).as_ref());
}

#[test]
fn a_passphrase_gives_the_released_secret() {
    let secret = Secret::from_passphrase("correct horse battery", "chat").unwrap();
    assert_eq!(secret.as_bytes(), derived::bytes("secret of the passphrase"));
}

#[test]
fn certificate_files_give_the_released_keys() {
    const PKCS8_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = KeyPair::try_from([PKCS8_HEAD, &[7; 32]].concat()).unwrap();
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let mut node = CertificateParams::new([derived::text("certificate name")]).unwrap();
    let uri = derived::text("certificate uri");
    node.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
    let node = node.signed_by(&key, &authority).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, pem: String| {
        let path = dir.path().join(name);
        fs::write(&path, pem).unwrap();
        path
    };
    let security = Security::pki(
        file("authority.pem", authority.pem()),
        file("node.pem", node.pem()),
        file("node.key", key.serialize_pem()),
    );
    let own = security.load("chat").unwrap().own;
    let released = derived::bytes("key connection ids, with files");
    assert_eq!(released, own.connection_ids(addr()).to_le_bytes());
}

/// Method: a peer finds the authority of a certificate by its subject, and checks it with its public key.
#[test]
fn a_secret_gives_the_released_authority() {
    let authority = TlsIdentity::derive(&[keys()], &[]).unwrap().authority_for_tests();
    let authority = EndEntityCert::try_from(&authority).unwrap();
    // In DER, the subject is a set with one sequence: the id of a common name, and a UTF-8 string.
    let subject = derived::text("authority subject");
    let name = subject.strip_prefix("CN=").unwrap().as_bytes();
    let length = u8::try_from(name.len()).unwrap();
    let head = [0x31, length + 9, 0x30, length + 7, 6, 3, 0x55, 4, 3, 0x0c, length];
    assert_eq!(authority.subject(), [&head, name].concat());
    assert!(authority.subject_public_key_info().ends_with(&derived::bytes("authority public key")));
}

/// Method: a binding is new for each connection, so the test exports it with the released label and context.
#[tokio::test]
async fn a_node_signs_the_released_channel_binding() {
    let identity = TlsIdentity::derive(&[keys()], &[]).unwrap();
    let bind = || {
        let endpoint_settings = EndpointSettings::new(&identity, &keys(), None, None).unwrap();
        endpoint_settings.bind(([127, 0, 0, 1], 0).into()).unwrap()
    };
    let [from, to] = [bind(), bind()];
    let dialed = from.connect(to.local_addr().unwrap(), SERVER_NAME).unwrap();
    let (dialed, _accepted) = tokio::join!(dialed, async { to.accept().await.unwrap().await });
    let connection = dialed.unwrap();

    let label = derived::text("binding label");
    for (has_dialed, end) in [(true, "dialed"), (false, "accepted")] {
        let context = derived::text(&format!("binding context, {end}"));
        let mut binding = [0; 32];
        connection
            .export_keying_material(&mut binding, label.as_bytes(), context.as_bytes())
            .unwrap();
        let proof = NodeKey::generate().prove(&ChannelBinding::of(&connection, has_dialed));
        let key = ring::signature::UnparsedPublicKey::new(&ring::signature::ED25519, proof.key());
        assert!(key.verify(&binding, proof.signature()).is_ok(), "{end}");
    }
}

/// Method: each beacon has a random nonce. So the test opens the released ones, and checks that it opens its own alike.
#[test]
fn the_released_beacons_are_read() {
    for (name, kind, addr) in [
        ("beacon query", Kind::Query, "127.0.0.1:5701"),
        ("beacon announce", Kind::Announce, "[2001:db8::1]:5701"),
        ("beacon bye", Kind::Bye, "127.0.0.1:5701"),
    ] {
        let node = NodeId::from_bits(0xab);
        let beacon = Beacon { kind, node, addr: addr.parse().unwrap(), proto_min: 1, proto_max: 2 };
        assert_eq!(Beacon::open(&keys(), &derived::bytes(name)), Ok(beacon), "{name}");
        assert_eq!(Beacon::open(&keys(), &beacon.seal(&keys())), Ok(beacon), "{name}");
    }
}
