//! The codes for TLS and certificates.

use super::Override::Offered;
use super::commands::{JOINS, RESTARTS, RESTORES, STARTS};
use super::declare_codes;

declare_codes! {
    "TLS and certificates";

    AUTHORITY_EXPIRING = "authority_expiring" {
        meaning: "A CA that is in use has expired, or expires soon.",
        remedy: "Run `cert renew --ca`, which also restarts the members. If a platform manages the CA, renew it \
            there.",
    }
    AUTHORITY_NOT_LOADED = "authority_not_loaded" {
        meaning: "The CA file was changed after etcd started, and etcd still uses the old content.",
        remedy: "Run `rolling-restart`; etcd reads this file only at startup.",
    }
    CA_KEY_UNUSABLE = "ca_key_unusable" {
        meaning: "The private key of the CA was not found, or cannot be used.",
        remedy: "Pass the unencrypted key in PEM format as `--ca-key`. If a service such as Vault has the key, renew \
            the certificates there.",
    }
    CERT_FILE_INVALID = "cert_file_invalid" {
        meaning: "A member has a TLS file that etcd cannot load.",
        remedy: "Put the right file in its place before the member starts again.",
    }
    CERT_INVALID = "cert_invalid" {
        meaning: "A certificate, key, CA, revocation list or TLS setting would keep a member from starting, or its peers \
            or clients from connecting.",
        remedy: "Correct the file or the setting that the message names; `cert renew` renews expired certificates.",
        allow: Offered(&[JOINS, RESTARTS, STARTS, RESTORES, &["cert issue", "member put-file", "member update"]]),
    }
    CERT_MANAGED = "cert_managed" {
        meaning: "A platform such as k3s, Talos or OpenShift manages the certificates.",
        remedy: "Renew them with the procedure of that platform, which the message names.",
    }
    CERT_NAME_MISMATCH = "cert_name_mismatch" {
        meaning: "A member's certificate is not valid for the name in the URL that it advertises.",
        remedy: "Add the name with `cert renew` and `--add-san`, or correct the advertised URL.",
        allow: Offered(&[JOINS, RESTARTS, STARTS]),
    }
    CERT_NOT_RENEWABLE = "cert_not_renewable" {
        meaning: "A certificate cannot be renewed here, for example because it is self-signed or revoked, or its CA \
            expires first.",
        remedy: "Replace it with the tool that issued it, or select other members with `--members`. `cert renew --ca` \
            extends a CA.",
    }
    CERT_NOT_SERVED = "cert_not_served" {
        meaning: "A member presents another certificate than the one in its file.",
        remedy: "Compare them with `cert list`. If etcd was started with other files than its settings name now, run \
            `rolling-restart`.",
    }
    CERT_REJECTED = "cert_rejected" {
        meaning: "Members or clients would reject a certificate because of its CA, its common name, its key usage or \
            its revocation.",
        remedy: "Replace the certificate, or correct the trusted CAs or allowed names, before the member starts \
            again.",
    }
    CLIENT_CERT_EXPIRING = "client_cert_expiring" {
        meaning: "A client certificate has expired, expires soon, or is not valid yet.",
        remedy: "Check the clock, and renew the certificate with `cert renew` or with the platform that manages it.",
    }
    CLIENT_REJECTED = "client_rejected" {
        meaning: "After a restart that has removed a plain listener or a trusted CA, the member rejects a client that \
            was connected before.",
        remedy: "Give that client the https endpoints and a certificate from a trusted CA, and repeat the change.",
        allow: Offered(&[RESTARTS]),
    }
    CRL_FORMAT_OLD = "crl_format_old" {
        meaning: "A revocation list is in PEM format or of version 1, with which etcd 3.6 and later reject every \
            connection.",
        remedy: "Replace it with a list of version 2 in DER format; `openssl crl -outform der` converts PEM.",
    }
    MOUNT_OUTDATED = "mount_outdated" {
        meaning: "A TLS file was replaced on the host, but its mount in the container still shows the old file.",
        remedy: "Restart the container. Mount the directory instead of the single file to avoid this.",
    }
    PEER_CERT_EXPIRED = "peer_cert_expired" {
        meaning: "A peer certificate has expired or is not valid yet, so a member that starts could not connect to the \
            others.",
        remedy: "Check the clock, and renew the certificate first, with `cert renew` or with the platform that manages \
            it.",
        allow: Offered(&[JOINS, RESTARTS, STARTS, RESTORES]),
    }
    PEER_CERT_EXPIRING = "peer_cert_expiring" {
        meaning: "A peer certificate has expired, expires soon, or is not valid yet.",
        remedy: "Check the clock, and renew the certificate with `cert renew` or with the platform that manages it.",
    }
    SERVER_CERT_EXPIRING = "server_cert_expiring" {
        meaning: "A server certificate has expired, expires soon, or is not valid yet.",
        remedy: "Check the clock, and renew the certificate with `cert renew` or with the platform that manages it.",
    }
    TLS = "tls" {
        meaning: "The TLS handshake has failed for a reason that has no code of its own.",
        remedy: "See the member's log, and check its TLS versions and cipher suites.",
    }
    TLS_BAD_FILE = "tls_bad_file" {
        meaning: "A configured certificate or key is unreadable or not in PEM format, or one of the pair is missing.",
        remedy: "Pass readable PEM files as `--cacert`, `--cert` and `--key`; openssl converts other formats.",
    }
    TLS_CERTIFICATE = "tls_certificate" {
        meaning: "The server's certificate cannot be verified, for a reason other than its name, its dates or its \
            CA.",
        remedy: "Compare its SHA-256 with that of the file on the server. If they match, pass it as `--tls-pin`.",
    }
    TLS_CLIENT_CERTIFICATE_REJECTED = "tls_client_certificate_rejected" {
        meaning: "The server has rejected the client certificate.",
        remedy: "Pass a certificate with `--cert` that was issued by a CA in the server's --trusted-ca-file.",
    }
    TLS_CLIENT_CERTIFICATE_REQUIRED = "tls_client_certificate_required" {
        meaning: "The server requires a client certificate.",
        remedy: "Pass a client certificate and its key with `--cert` and `--key`.",
    }
    TLS_EXPIRED = "tls_expired" {
        meaning: "The server's certificate has expired, or is not valid yet.",
        remedy: "Check the clock of this host. If it is right, run `cert renew`, which needs no quorum.",
    }
    TLS_FILE_EXPIRED = "tls_file_expired" {
        meaning: "The configured CA or client certificate has expired, or is not valid yet.",
        remedy: "Check the clock of this host. If it is right, run `cert renew`, or `cert renew --ca` for a CA.",
    }
    TLS_KEY_ENCRYPTED = "tls_key_encrypted" {
        meaning: "The private key of the client certificate is encrypted.",
        remedy: "Decrypt it with `openssl pkey`, and pass the result as `--key`.",
    }
    TLS_KEY_MISMATCH = "tls_key_mismatch" {
        meaning: "The private key does not match the client certificate.",
        remedy: "Pass the key that belongs to the certificate as `--key`.",
    }
    TLS_NAME = "tls_name" {
        meaning: "The server's certificate is not valid for the host in the endpoint.",
        remedy: "Use one of the certificate's names in the endpoint, or pass it as `--server-name`.",
    }
    TLS_PIN = "tls_pin" {
        meaning: "The server's certificate does not match the pinned SHA-256.",
        remedy: "Check that this is the right server before you change `tls_pin`.",
    }
    TLS_TO_PLAIN_PORT = "tls_to_plain_port" {
        meaning: "The server does not use TLS, but the endpoint uses https.",
        remedy: "Check the port. If the cluster has no TLS, use http in the endpoint.",
    }
    TLS_UNKNOWN_AUTHORITY = "tls_unknown_authority" {
        meaning: "No trusted CA has signed the server's certificate.",
        remedy: "Pass the current CA certificate of the cluster with `--cacert`.",
    }
}
