//! The certificates that show that a node belongs to its cluster, and the key that shows which node it is.
//!
//! Usually every node derives the same certificate authority from the cluster's secret, so nobody has to set
//! one up. With it, each node signs a certificate for a key that it makes when it starts. Otherwise both come
//! from files. Both ends of a connection show their certificates, and the ordinary verifiers of the TLS
//! library check them. Another secret or another cluster has another authority, so such a handshake ends
//! before any byte of ours is exchanged.
//!
//! One secret may have several forms, such as text with and without a line end. Each form has an authority of
//! its own. A node that knows several forms shows a certificate of the first one. For each other form, it
//! adds a certificate by which that form's authority vouches for the first one. So a node that knows any one
//! form accepts it.
//!
//! A certificate names a cluster and the role of a node in it. A node proves which one it is with its
//! [`NodeKey`].

use std::{fmt, sync::Arc, time::Duration};

use quinn::{
    Connection,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType, date_time_ymd,
};
use ring::{
    digest,
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    time_provider::{DefaultTimeProvider, TimeProvider},
    version::TLS13,
};
use thiserror::Error;
use webpki::EndEntityCert;

use super::{
    keys::{Keys, random_bytes},
    secret::encode,
};
use crate::{base::crypto::provider, id::NodeId, proto::wire::Proof};

/// A node's TLS identity: its certificate chain, its private key, and the authorities that it trusts.
pub(crate) struct TlsIdentity {
    /// The authorities that issue the certificates of nodes.
    authorities: Vec<CertificateDer<'static>>,
    /// The node's own certificate, and those that are needed to check it.
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// The time at which certificates must be valid.
    clock: Arc<dyn TimeProvider>,
}

impl TlsIdentity {
    /// Creates the TLS identity of a node from its secret. `forms` has the keys of each spelling of that secret, such
    /// as with and without a final newline. Each form yields a certificate authority.
    ///
    /// The first form's authority signs the node's certificate, and the other forms cross-sign that authority. So every
    /// node that knows any of the forms accepts this node. This node accepts those nodes, and nodes with one of the
    /// `others`, which are the keys of further accepted secrets.
    pub(crate) fn derive(forms: &[Keys], others: &[Keys]) -> Result<Self, IdentityError> {
        let authorities = forms.iter().chain(others).map(|keys| {
            let (_, certificate) = authority(keys)?;
            Ok(certificate)
        });
        let authorities = authorities.collect::<Result<_, IdentityError>>()?;
        let (first, forms) = forms.split_first().ok_or(IdentityError::Empty)?;
        let (issuer, _) = authority(first)?;
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let mut chain = vec![leaf_params(first.cluster())?.signed_by(&key, &issuer)?.der().clone()];
        for cross_signer in forms {
            let (cross_signer, _) = authority(cross_signer)?;
            let mut cross_signed = authority_params(first);
            set_lifetime(&mut cross_signed);
            chain.push(cross_signed.signed_by(issuer.key(), &cross_signer)?.der().clone());
        }
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Ok(Self { authorities, chain, key, clock: Arc::new(AnyTime) })
    }

    /// Returns the identity of these certificates, if a peer with the same authorities would accept it for a
    /// node of `cluster`.
    pub(crate) fn check(
        authorities: Vec<CertificateDer<'static>>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        cluster: &str,
    ) -> Result<Self, IdentityError> {
        let identity = Self { authorities, chain, key, clock: Arc::new(DefaultTimeProvider) };
        let (leaf, others) = identity.chain.split_first().ok_or(IdentityError::Empty)?;
        let roots = identity.roots()?;
        let provider = provider();
        let server = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let name = ServerName::try_from(SERVER_NAME).expect("the server name is valid");
        server.build()?.verify_server_cert(leaf, others, &name, &[], UnixTime::now())?;
        let client = WebPkiClientVerifier::builder_with_provider(roots, provider);
        client.build()?.verify_client_cert(leaf, others, UnixTime::now())?;
        check_role(leaf, cluster)?;
        Ok(identity)
    }

    /// Returns the configuration with which this node answers handshakes.
    pub(in crate::cluster) fn server_config(&self) -> Result<QuicServerConfig, IdentityError> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(self.roots()?, provider()).build()?;
        let mut config = ServerConfig::builder_with_details(provider(), Arc::clone(&self.clock))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.max_early_data_size = 0;
        Ok(QuicServerConfig::try_from(config).expect("TLS 1.3 has the suite that QUIC begins with"))
    }

    /// Returns the configuration with which this node begins handshakes.
    pub(in crate::cluster) fn client_config(&self) -> Result<QuicClientConfig, IdentityError> {
        let mut config = ClientConfig::builder_with_details(provider(), Arc::clone(&self.clock))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(self.roots()?)
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        Ok(QuicClientConfig::try_from(config).expect("TLS 1.3 has the suite that QUIC begins with"))
    }

    /// Returns the private key of the node's own certificate.
    pub(in crate::cluster) fn private_key(&self) -> &[u8] {
        self.key.secret_der()
    }

    /// Returns the certificate of the cluster's first authority.
    #[cfg(test)]
    pub(in crate::cluster) fn authority_for_tests(&self) -> CertificateDer<'static> {
        self.authorities[0].clone()
    }

    /// Returns the identity of a node that has these keys, with a change in its certificate.
    #[cfg(test)]
    pub(in crate::cluster) fn for_tests(
        keys: &Keys,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let (issuer, authority) = authority(keys).unwrap();
        let mut params = leaf_params(keys.cluster()).unwrap();
        change(&mut params);
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let chain = vec![params.signed_by(&key, &issuer).unwrap().der().clone()];
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Self { authorities: vec![authority], chain, key, clock: Arc::new(AnyTime) }
    }

    fn roots(&self) -> Result<Arc<RootCertStore>, IdentityError> {
        let mut roots = RootCertStore::empty();
        for authority in &self.authorities {
            roots.add(authority.clone())?;
        }
        Ok(Arc::new(roots))
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(..)")
    }
}

/// Checks that the peer at the other end of a connection is certified as a node of `cluster`. The handshake
/// must be over.
pub(crate) fn check_peer(
    connection: &quinn::Connection,
    cluster: &str,
) -> Result<(), PeerIdentityError> {
    let presented = connection.peer_identity().ok_or(PeerIdentityError::Missing)?;
    let presented = presented.downcast::<Vec<CertificateDer<'static>>>();
    let chain = presented.map_err(|_| PeerIdentityError::Missing)?;
    check_role(chain.first().ok_or(PeerIdentityError::Missing)?, cluster)
}

/// Checks that the certificate `leaf` has the URI that marks a node of `cluster`. Accepts any bytes: anything but such
/// a certificate is an error.
fn check_role(leaf: &[u8], cluster: &str) -> Result<(), PeerIdentityError> {
    let leaf = CertificateDer::from(leaf);
    let leaf = EndEntityCert::try_from(&leaf).map_err(|_| PeerIdentityError::Unreadable)?;
    let mut roles = leaf.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
    let wanted = role(cluster);
    let first = roles.next().ok_or(PeerIdentityError::NoRoleUri)?;
    if first == wanted || roles.any(|role| role == wanted) {
        Ok(())
    } else {
        Err(PeerIdentityError::OtherRole)
    }
}

/// Returns the URI in the certificate of a node of `cluster`.
fn role(cluster: &str) -> String {
    format!("{SCHEME}{}/node", encode(cluster))
}

/// Returns the authority of a secret. Everything in it is fixed, so that every node makes the same one.
///
/// The first value signs certificates. The second is the authority's own certificate, which verifies them.
fn authority(
    keys: &Keys,
) -> Result<(Issuer<'static, KeyPair>, CertificateDer<'static>), IdentityError> {
    let key = KeyPair::try_from(&ed25519_pkcs8(keys.authority()))?;
    let params = authority_params(keys);
    let certificate = params.self_signed(&key)?.der().clone();
    Ok((Issuer::new(params, key), certificate))
}

/// Returns the fields of the certificate authority that is derived from a secret. All are fixed, so that every node
/// builds the same certificate.
fn authority_params(keys: &Keys) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("exosphere {}", keys.cluster()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.serial_number = Some(1u64.into());
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2120, 1, 1);
    params
}

/// Returns the fields of a node's own certificate, which marks it as a node of `cluster` and is valid for both ends of
/// a connection.
fn leaf_params(cluster: &str) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()])?;
    params.serial_number = Some(u64::from_le_bytes(random_bytes()).into());
    params.distinguished_name = common_name(&format!("node of {cluster}"));
    params.subject_alt_names.push(SanType::URI(role(cluster).try_into()?));
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    set_lifetime(&mut params);
    Ok(params)
}

/// Makes a certificate valid at any time that a clock can show. Only the secret decides whether a node is a
/// member, and a machine without a clock battery boots in 1970.
fn set_lifetime(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
}

/// The time at which certificates that are derived from a secret are checked, whatever the clock shows.
/// [`explained`] recognizes it in an error.
#[derive(Debug)]
struct AnyTime;

const YEAR_2070: u64 = 3_155_760_000;

/// Replaces a misleading handshake error with its cause. A node with a secret takes any certificate from a file for
/// expired.
pub(crate) fn explained(error: String) -> String {
    if error.contains(&format!("verification time {YEAR_2070}")) {
        return "one of the two nodes has a secret, and the other has certificates".to_owned();
    }
    error
}

impl TimeProvider for AnyTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(YEAR_2070)))
    }
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// Returns an Ed25519 key in the form that libraries read (RFC 8410, section 7).
fn ed25519_pkcs8(key: [u8; 32]) -> PrivatePkcs8KeyDer<'static> {
    const HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    [&HEAD[..], &key].concat().into()
}

/// Why a node has no certificates. Trying again does not help.
#[derive(Debug, Error)]
pub(crate) enum IdentityError {
    /// The certificates could not be made.
    #[error("this node's certificate cannot be made")]
    Certificate(#[from] rcgen::Error),
    /// There is neither a secret nor a certificate.
    #[error("there is no certificate")]
    Empty,
    /// The certificate is not for a node of this cluster.
    #[error(transparent)]
    Role(#[from] PeerIdentityError),
    /// The certificates could not be used.
    #[error("this node's certificate cannot be used")]
    Tls(#[from] rustls::Error),
    /// The verifier of peers could not be made.
    #[error("the certificates of peers cannot be verified")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// Why a certificate is not one of a node of this cluster. A connection with the peer that shows it is of no
/// use, and dialing that peer again does not help.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum PeerIdentityError {
    /// The handshake is not over, or had no certificates.
    #[error("the peer presented no certificate")]
    Missing,
    /// The bytes are not a certificate.
    #[error("the certificate cannot be read")]
    Unreadable,
    /// The certificate is not for a node.
    #[error("the certificate has no URI of the form exo://CLUSTER/node")]
    NoRoleUri,
    /// The certificate is for another cluster, or for another role.
    #[error("the certificate's URI names another cluster, or another role than `node`")]
    OtherRole,
}

/// The name that every node's certificate is valid for.
pub(crate) const SERVER_NAME: &str = "exosphere";

/// The major version of the protocol between nodes.
const ALPN: &[u8] = b"exo/1";

const SCHEME: &str = "exo://";

/// The key of one node, which is new at each start.
///
/// A certificate shows only that a peer may be a node of the cluster. In its greeting, the peer says which node it is,
/// and proves it: it signs what only the two ends of this very connection know. So no peer can pretend to be another
/// node, whatever certificates or secrets it has, and no node has to remember who was there before. It takes 2^64
/// attempts to find a second key for an id.
#[derive(Debug)]
pub(crate) struct NodeKey(Ed25519KeyPair);

impl NodeKey {
    /// Makes a new key.
    pub(crate) fn generate() -> Self {
        Self::from_seed(random_bytes())
    }

    fn from_seed(seed: [u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed);
        Self(pair.expect("any 32 bytes are a private key"))
    }

    /// Returns the id of the node that has this key.
    pub(crate) fn id(&self) -> NodeId {
        fingerprint(self.0.public_key().as_ref())
    }

    /// Returns the proof, for the other end of a connection, that this is the node with this key.
    pub(in crate::cluster) fn prove(&self, binding: &ChannelBinding) -> Proof {
        let mut proof = [0; Proof::BYTES];
        let (key, signature) = proof.split_at_mut(32);
        key.copy_from_slice(self.0.public_key().as_ref());
        signature.copy_from_slice(self.0.sign(&binding.0).as_ref());
        Proof::from_bytes(proof)
    }
}

/// Returns the id of the node that signed a proof, or `None` if the proof is invalid.
pub(in crate::cluster) fn verify_node(proof: &Proof, binding: &ChannelBinding) -> Option<NodeId> {
    let key = UnparsedPublicKey::new(&ED25519, proof.key());
    key.verify(&binding.0, proof.signature()).ok()?;
    Some(fingerprint(proof.key()))
}

/// A TLS channel binding: a value that only the two ends of a connection know, and that one of them signs.
pub(in crate::cluster) struct ChannelBinding([u8; 32]);

impl ChannelBinding {
    /// Derives from the TLS session the value that a node signs to prove its id on this connection. `dialed` selects
    /// the value of the end that dialed, or of the end that accepted. The two differ, so that no peer can answer a node
    /// with the node's own proof.
    pub(in crate::cluster) fn of(connection: &Connection, dialed: bool) -> Self {
        let end: &[u8] = if dialed { b"dialed" } else { b"accepted" };
        let mut binding = [0; 32];
        connection
            .export_keying_material(&mut binding, EXPORTER, end)
            .expect("the handshake is over, and 32 bytes are not too many");
        Self(binding)
    }
}

fn fingerprint(public_key: &[u8]) -> NodeId {
    let digest = digest::digest(&digest::SHA256, &[FINGERPRINT, public_key].concat());
    let first = digest.as_ref().first_chunk().expect("a digest has 32 bytes");
    NodeId::from_bits(u64::from_be_bytes(*first))
}

/// The label of the value that is exported from the connection to be signed (RFC 8446, section 7.5).
const EXPORTER: &[u8] = b"EXPORTER-exosphere-node";

/// The bytes that are hashed before a key to get its fingerprint.
const FINGERPRINT: &[u8] = b"exosphere node";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::credentials::secret::Secret, proto::derived};

    fn keys(secret: u8, cluster: &str) -> Keys {
        Keys::derive(&Secret::from_bytes(vec![secret; 32]).unwrap(), cluster)
    }

    fn identity(secret: u8, cluster: &str) -> TlsIdentity {
        TlsIdentity::derive(&[keys(secret, cluster)], &[]).unwrap()
    }

    #[test]
    fn every_node_derives_the_same_authority() {
        let (a, b) = (identity(1, "chat"), identity(1, "chat"));
        assert_eq!(a.authorities, b.authorities);
        assert_ne!(a.chain, b.chain);
        assert_ne!(a.authorities, identity(2, "chat").authorities);
        assert_ne!(a.authorities, identity(1, "game").authorities);
    }

    /// Returns whether a verifier with only the authority of these keys accepts a node at this time.
    fn is_accepted_by(trusting: &Keys, other: &TlsIdentity, seconds: u64) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(authority(trusting).unwrap().1).unwrap();
        let (roots, provider) = (Arc::new(roots), provider());
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (leaf, others) = other.chain.split_first().unwrap();
        let server = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let name = ServerName::try_from(SERVER_NAME).unwrap();
        let dialed = server.build().unwrap().verify_server_cert(leaf, others, &name, &[], now);
        let client = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let accepted = client.build().unwrap().verify_client_cert(leaf, others, now);
        assert_eq!(dialed.is_ok(), accepted.is_ok());
        dialed.is_ok()
    }

    const TODAY: u64 = 1_790_000_000;

    #[test]
    fn a_node_is_accepted_by_nodes_with_any_form_of_its_secret() {
        let (plain, with_line_end, other) = (keys(1, "chat"), keys(2, "chat"), keys(3, "chat"));
        let forms = [plain.clone(), with_line_end.clone()];
        let node = TlsIdentity::derive(&forms, std::slice::from_ref(&other)).unwrap();
        assert!(is_accepted_by(&plain, &node, TODAY));
        assert!(is_accepted_by(&with_line_end, &node, TODAY));
        assert!(!is_accepted_by(&other, &node, TODAY), "the node does not have `other`");
        assert!(!is_accepted_by(&keys(2, "game"), &node, TODAY));
        // The largest case: four secrets in four forms each, of which only the last one fits.
        let many: Vec<_> = (1..=16).map(|secret| keys(secret, "chat")).collect();
        let most = TlsIdentity::derive(&many[..4], &many[4..]).unwrap();
        assert!(is_accepted_by(&many[3], &most, TODAY));
        let last = TlsIdentity::derive(
            &[keys(20, "chat"), keys(21, "chat"), keys(22, "chat"), many[15].clone()],
            &[],
        );
        let (verifier, last) = (
            WebPkiClientVerifier::builder_with_provider(most.roots().unwrap(), provider()),
            last.unwrap(),
        );
        let (leaf, others) = last.chain.split_first().unwrap();
        verifier
            .build()
            .unwrap()
            .verify_client_cert(leaf, others, most.clock.current_time().unwrap())
            .unwrap();
    }

    /// Goal: nodes that share a secret accept each other, whatever time their clocks show.
    #[test]
    fn a_certificate_of_a_secret_is_valid_at_any_time() {
        let keys = keys(1, "chat");
        let node = TlsIdentity::derive(&[keys.clone(), self::keys(2, "chat")], &[]).unwrap();
        const YEAR_2500: u64 = 16_725_225_600;
        for seconds in [0, 1_000_000, TODAY, YEAR_2500] {
            assert!(is_accepted_by(&keys, &node, seconds), "{seconds}");
        }
    }

    #[test]
    fn a_certificate_names_its_cluster_and_the_role_of_a_node() {
        for cluster in ["chat", "caf\u{e9} / 50%"] {
            let leaf = &identity(1, cluster).chain[0];
            assert_eq!(check_role(leaf, cluster), Ok(()));
            assert_eq!(check_role(leaf, "game"), Err(PeerIdentityError::OtherRole));
        }
    }

    #[test]
    fn a_certificate_with_several_uris_needs_only_one_node_uri() {
        let leaf = |uris: &[&str]| {
            let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()]).unwrap();
            let names = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap()));
            params.subject_alt_names.extend(names);
            let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
            params.self_signed(&key).unwrap().der().clone()
        };
        let role = |uris: &[&str]| check_role(&leaf(uris), "chat");
        assert_eq!(role(&["spiffe://x/y", "exo://chat/admin", "exo://chat/node"]), Ok(()));
        let other = Err(PeerIdentityError::OtherRole);
        for uri in ["exo://chat/admin", "exo://chat/node/", "exo://chat", "exo://chats/node"] {
            assert_eq!(role(&[uri]), other, "{uri}");
        }
        assert_eq!(role(&["spiffe://x/y"]), Err(PeerIdentityError::NoRoleUri));
    }

    #[test]
    fn a_certificate_that_is_not_for_a_node_is_refused() {
        let authority = &identity(1, "chat").authorities[0];
        assert_eq!(check_role(b"junk", "chat"), Err(PeerIdentityError::Unreadable));
        assert_eq!(check_role(authority, "chat"), Err(PeerIdentityError::NoRoleUri));
    }

    #[test]
    fn a_node_refuses_to_load_a_certificate_that_peers_would_reject() {
        let (ours, theirs) = (identity(1, "chat"), identity(2, "chat"));
        let check = |authorities: &TlsIdentity, cluster| {
            let TlsIdentity { chain, key, .. } = &ours;
            TlsIdentity::check(
                authorities.authorities.clone(),
                chain.clone(),
                key.clone_key(),
                cluster,
            )
        };
        assert!(check(&ours, "chat").is_ok());
        assert!(matches!(check(&theirs, "chat"), Err(IdentityError::Tls(_))));
        assert!(matches!(check(&ours, "game"), Err(IdentityError::Role(_))));
    }

    #[test]
    fn an_identity_builds_tls_configs_for_server_and_client() {
        let identity = TlsIdentity::derive(&[keys(1, "chat"), keys(2, "chat")], &[]).unwrap();
        assert!(identity.server_config().is_ok());
        assert!(identity.client_config().is_ok());
    }

    #[test]
    fn a_proof_of_node_identity_is_valid_on_one_connection_only() {
        let key = NodeKey::from_seed([7; 32]);
        let (here, elsewhere) = (ChannelBinding([1; 32]), ChannelBinding([2; 32]));
        let proof = key.prove(&here);
        assert_eq!(verify_node(&proof, &here), Some(key.id()));
        assert_eq!(verify_node(&proof, &elsewhere), None);
        assert_ne!(key.id(), NodeKey::generate().id());
    }

    #[test]
    fn a_damaged_proof_of_node_identity_is_invalid() {
        let (key, binding) = (NodeKey::from_seed([7; 32]), ChannelBinding([1; 32]));
        let proof = key.prove(&binding);
        let whole = [proof.key(), proof.signature()].concat();
        for at in 0..Proof::BYTES {
            let mut touched: [u8; Proof::BYTES] = whole.clone().try_into().unwrap();
            touched[at] ^= 1;
            assert_eq!(verify_node(&Proof::from_bytes(touched), &binding), None, "byte {at}");
        }
    }

    #[test]
    fn a_node_has_the_released_id_proof_and_names() {
        let key = NodeKey::from_seed([7; 32]);
        assert_eq!(derived::bytes("node id"), key.id().to_bits().to_be_bytes());
        let proof = key.prove(&ChannelBinding([1; 32]));
        assert_eq!(derived::bytes("node proof"), [proof.key(), proof.signature()].concat());
        assert_eq!(derived::text("certificate name"), SERVER_NAME);
        assert_eq!(derived::text("certificate uri"), role("chat"));
        assert_eq!(derived::text("alpn").as_bytes(), ALPN);
    }
}
