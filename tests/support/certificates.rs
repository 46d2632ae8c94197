//! Certificates for servers on loopback. Only the tests that need them include this file.

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use crate::support::Place;

/// Creates a CA in the test's directory, and issues a certificate for `localhost`. Returns the paths of the
/// CA's certificate, the server's certificate, and the server's key.
pub(crate) fn certify(place: &Place) -> [String; 3] {
    let [authority, server] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = params.self_signed(&authority).unwrap();
    let certified = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let certified = certified.signed_by(&server, &Issuer::new(params, authority)).unwrap();
    let files = [("ca", root.pem()), ("cert", certified.pem()), ("key", server.serialize_pem())];
    files.map(|(name, content)| {
        let path = place.dir().join(name);
        std::fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    })
}
