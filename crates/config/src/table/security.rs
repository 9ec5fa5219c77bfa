//! Authorization, TLS, SASL and delegation tokens.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, boolean, class, double, int, list, long, password, short, string};

/// Why the keys that configure Kafka's Kerberos ticket renewal thread have no effect in Ottla.
const NO_TICKET_RENEWAL: &str =
    "tickets are obtained from the keytab on demand, and Ottla does not renew a ticket cache";

/// The feature to report as unsupported when a key names a Java class that is not one of Kafka's built-in classes.
const JAVA_CLASS_LOADING: &str = "loading Java classes";

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    string("authorizer.class.name").default_to("").low_importance()
        .doc("The authorizer: Kafka's StandardAuthorizer enables ACLs, and custom classes are rejected. If empty, all \
             operations are allowed."),
    class("principal.builder.class").default_to("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder").per_broker()
        .unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that builds a principal from a connection's authenticated identity."),
    string("security.providers").default_null().low_importance().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java classes that supply security providers."),
    password("delegation.token.secret.key").default_null()
        .doc("The secret key used to generate and verify delegation tokens. If not set, tokens are disabled."),
    long("delegation.token.max.lifetime.ms").default_to("604800000").at_least(1)
        .doc("The maximum lifetime of a delegation token."),
    long("delegation.token.expiry.time.ms").default_to("86400000").at_least(1)
        .doc("The validity period of a new delegation token and the limit for each renewal, within the token's \
             maximum lifetime."),
    long("delegation.token.expiry.check.interval.ms").default_to("3600000").at_least(1).low_importance()
        .doc("The interval at which expired delegation tokens are removed."),
    boolean("ssl.allow.dn.changes").default_to("false").low_importance()
        .doc("Whether an updated certificate may have a different distinguished name than the current one."),
    boolean("ssl.allow.san.changes").default_to("false").low_importance()
        .doc("Whether an updated certificate may omit subject alternative names that the current one has."),
    list("ssl.cipher.suites").default_to("").list_of(&[], true).per_broker()
        .doc("The enabled TLS cipher suites; if empty, all supported ones. Unsupported ones are ignored, but one must \
             be supported."),
    string("ssl.client.auth").default_to("none").one_of(&["required", "requested", "none"]).per_broker()
        .doc("Whether clients must present a TLS certificate. For a SASL_SSL listener, set \
             listener.name.NAME.ssl.client.auth instead."),
    list("ssl.enabled.protocols").default_to("TLSv1.2,TLSv1.3").list_of(&[], true).per_broker()
        .doc("The enabled TLS versions: TLSv1.2, TLSv1.3 or both. Other entries are ignored."),
    string("ssl.protocol").default_to("TLSv1.3").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The preferred TLS protocol version."),
    string("ssl.provider").default_null().per_broker().no_effect("TLS always uses rustls with ring and OpenSSL, and is not FIPS-validated")
        .doc("The Java security provider used for TLS."),
    string("ssl.endpoint.identification.algorithm").default_to("https").low_importance().per_broker()
        .doc("If not empty, this node verifies that the hostname of a node it connects to matches that node's \
             certificate."),
    class("ssl.engine.factory.class").default_null().low_importance().per_broker().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that creates TLS engines. DefaultSslEngineFactory is built in."),
    password("ssl.key.password").default_null().per_broker()
        .doc("The password of the private key. For JKS and PKCS12, it defaults to ssl.keystore.password."),
    string("ssl.keymanager.algorithm").default_to("SunX509").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The key manager algorithm for TLS connections."),
    password("ssl.keystore.certificate.chain").default_null().per_broker()
        .doc("The certificate chain of ssl.keystore.key, in PEM format. Set both or neither."),
    password("ssl.keystore.key").default_null().per_broker()
        .doc("The private key in PEM format, instead of ssl.keystore.location. Requires ssl.keystore.type=PEM."),
    string("ssl.keystore.location").default_null().per_broker()
        .doc("The path of the key store, which contains the private key and its certificate chain."),
    password("ssl.keystore.password").default_null().per_broker()
        .doc("The password of the key store; required for JKS and PKCS12, and rejected for PEM."),
    string("ssl.keystore.type").default_to("JKS").per_broker()
        .doc("The format of the key store: JKS, PKCS12 or PEM."),
    string("ssl.principal.mapping.rules").default_to("DEFAULT").low_importance()
        .doc("The rules that map a client certificate's distinguished name to a principal name. Not used on SASL_SSL \
             listeners."),
    string("ssl.secure.random.implementation").default_null().low_importance().per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The random number generator used for TLS."),
    string("ssl.trustmanager.algorithm").default_to("PKIX").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The trust manager algorithm for TLS connections."),
    password("ssl.truststore.certificates").default_null().per_broker()
        .doc("The trusted certificates, instead of ssl.truststore.location. Requires ssl.truststore.type=PEM."),
    string("ssl.truststore.location").default_null().per_broker()
        .doc("The path of the trust store. If no trust store is configured, the default CAs are trusted."),
    password("ssl.truststore.password").default_null().per_broker()
        .doc("The password of a JKS or PKCS12 trust store; rejected for PEM."),
    string("ssl.truststore.type").default_to("JKS").per_broker()
        .doc("The format of the trust store: JKS, PKCS12 or PEM."),
    list("sasl.enabled.mechanisms").default_to("GSSAPI").list_of(&[], true).per_broker()
        .doc("The mechanisms that clients may use: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI."),
    string("sasl.mechanism.inter.broker.protocol").default_to("GSSAPI").per_broker()
        .doc("The SASL mechanism used for inter-broker communication."),
    string("sasl.mechanism.controller.protocol").default_to("GSSAPI").high_importance()
        .doc("The SASL mechanism used for communication with controllers."),
    password("sasl.jaas.config").default_null().per_broker()
        .doc("The JAAS login module and its options."),
    class("sasl.client.callback.handler.class").default_null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles client-side SASL callbacks. Kafka's default handlers are built in."),
    class("sasl.server.callback.handler.class").default_null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles server-side SASL callbacks. Kafka's PLAIN, GSSAPI and OAUTHBEARER \
             handlers are built in."),
    int("sasl.server.max.receive.size").default_to("524288")
        .doc("The maximum size of a request that the broker accepts before SASL authentication completes."),
    class("sasl.login.callback.handler.class").default_null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles SASL login callbacks. Kafka's OAUTHBEARER handlers are built in."),
    class("sasl.login.class").default_null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class for SASL login. DefaultLogin, KerberosLogin and OAuthBearerRefreshingLogin are built in."),
    int("sasl.login.connect.timeout.ms").default_null().low_importance()
        .doc("The timeout for connecting to the identity provider's token endpoint; 10 seconds if not set."),
    int("sasl.login.read.timeout.ms").default_null().low_importance()
        .doc("The timeout for a response from the identity provider's token endpoint; 10 seconds if not set."),
    short("sasl.login.refresh.buffer.seconds").default_to("300").per_broker()
        .doc("How long before its expiry an OAuth token is refreshed at the latest. Ignored for short-lived tokens."),
    short("sasl.login.refresh.min.period.seconds").default_to("60").per_broker()
        .doc("The minimum wait before an OAuth token is refreshed. Ignored if the token would then be within the \
             refresh buffer of expiry."),
    double("sasl.login.refresh.window.factor").default_to("0.8").per_broker()
        .doc("The fraction of an OAuth token's lifetime after which it is refreshed, subject to the refresh buffer \
             and minimum period."),
    double("sasl.login.refresh.window.jitter").default_to("0.05").per_broker()
        .doc("The maximum random jitter, as a fraction of the OAuth token's lifetime, added to the refresh time."),
    long("sasl.login.retry.backoff.ms").default_to("100").low_importance()
        .doc("The initial backoff before retrying a token request that failed with a retriable error. It doubles with \
             each retry."),
    long("sasl.login.retry.backoff.max.ms").default_to("10000").low_importance()
        .doc("How long after its first attempt a token request may be retried. A failed refresh starts over 10 \
             seconds later."),
    string("sasl.kerberos.kinit.cmd").default_to("/usr/bin/kinit").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The path of the Kerberos kinit command."),
    long("sasl.kerberos.min.time.before.relogin").default_to("60000").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The minimum time between Kerberos login attempts."),
    list("sasl.kerberos.principal.to.local.rules").default_to("DEFAULT").list_of(&[], true).per_broker()
        .doc("The rules that map a Kerberos principal to a short name."),
    string("sasl.kerberos.service.name").default_null().per_broker()
        .doc("The Kerberos service name of the nodes that this node connects to. Overrides the JAAS serviceName."),
    double("sasl.kerberos.ticket.renew.jitter").default_to("0.05").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The random jitter, as a fraction, added to a Kerberos ticket's renewal time."),
    double("sasl.kerberos.ticket.renew.window.factor").default_to("0.8").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The fraction of a Kerberos ticket's lifetime after which it is renewed."),
    string("sasl.oauthbearer.assertion.algorithm").default_to("RS256").one_of_any_case(&["ES256", "RS256"])
        .doc("The algorithm used to sign the client assertion."),
    string("sasl.oauthbearer.assertion.claim.aud").default_null()
        .doc("The audience (aud) claim of the client assertion."),
    int("sasl.oauthbearer.assertion.claim.exp.seconds").default_to("300").between(0, 86_400).low_importance()
        .doc("The lifetime of the client assertion, which determines its exp claim."),
    string("sasl.oauthbearer.assertion.claim.iss").default_null()
        .doc("The issuer (iss) claim of the client assertion. If set, an assertion replaces the client secret."),
    boolean("sasl.oauthbearer.assertion.claim.jti.include").default_to("false")
        .doc("Whether each client assertion includes a unique id (jti) claim."),
    int("sasl.oauthbearer.assertion.claim.nbf.seconds").default_to("60").between(0, 3600).low_importance()
        .doc("How far in the past the client assertion becomes valid, which determines its nbf claim."),
    string("sasl.oauthbearer.assertion.claim.sub").default_null()
        .doc("The subject (sub) claim of the client assertion."),
    string("sasl.oauthbearer.assertion.file").default_null()
        .doc("The path of a pre-generated client assertion. If set, the other assertion configs are ignored."),
    string("sasl.oauthbearer.assertion.private.key.file").default_null()
        .doc("The path of the file that contains the private key for signing the client assertion."),
    password("sasl.oauthbearer.assertion.private.key.passphrase").default_null()
        .doc("The passphrase of the private key that signs the client assertion."),
    string("sasl.oauthbearer.assertion.template.file").default_null()
        .doc("The path of a file with static headers and claims for the client assertion. Its iss, sub and aud claims \
             override the configs."),
    string("sasl.oauthbearer.client.credentials.client.id").default_null()
        .doc("The client id used to authenticate to the identity provider. Ignored with JwtBearerJwtRetriever."),
    password("sasl.oauthbearer.client.credentials.client.secret").default_null()
        .doc("The client secret used to authenticate to the identity provider. Ignored if an assertion is used."),
    int("sasl.oauthbearer.clock.skew.seconds").default_to("30").low_importance()
        .doc("The clock skew tolerated when checking a signed token's exp and nbf claims."),
    boolean("sasl.oauthbearer.allow.unverified.audience").default_to("false").not_implemented("accepting any audience")
        .doc("Whether a signed token may name any audience if no audience is expected."),
    boolean("sasl.oauthbearer.allow.unverified.issuer").default_to("false")
        .no_effect("without an expected issuer, the node logs a warning and accepts any issuer")
        .doc("Whether a listener may start without an expected issuer."),
    list("sasl.oauthbearer.expected.audience").default_to("").list_of(&[], true).high_importance()
        .doc("The accepted values of a signed token's aud claim. If empty, signed tokens with an aud claim are \
             rejected."),
    string("sasl.oauthbearer.expected.issuer").default_null().high_importance()
        .doc("The issuer that a signed token's iss claim must match. If not set, any issuer is accepted."),
    long("sasl.oauthbearer.jwks.endpoint.refresh.ms").default_to("3600000").low_importance()
        .doc("The interval between periodic JWKS refreshes, which must be positive. For a file: URL, it is capped at \
             10 seconds."),
    long("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms").default_to("100").low_importance()
        .doc("The initial backoff before retrying a failed JWKS request."),
    long("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms").default_to("10000").low_importance()
        .doc("The maximum backoff before retrying a failed JWKS request. It must not be below the initial backoff."),
    string("sasl.oauthbearer.jwks.endpoint.url").default_null()
        .doc("The URL (https, http or file) of the JWKS used to verify tokens. If not set, OAUTHBEARER accepts \
             unsigned tokens by default."),
    class("sasl.oauthbearer.jwt.retriever.class").default_to("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever")
        .unsupported(JAVA_CLASS_LOADING)
        .doc("JwtBearerJwtRetriever selects the JWT bearer grant. Kafka's other public retrievers are treated as \
             DefaultJwtRetriever."),
    class("sasl.oauthbearer.jwt.validator.class").default_to("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator")
        .unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that validates tokens. DefaultJwtValidator and BrokerJwtValidator are built in."),
    string("sasl.oauthbearer.scope").default_null()
        .doc("The scope to request from the identity provider."),
    string("sasl.oauthbearer.scope.claim.name").default_to("scope").low_importance()
        .doc("The name of the claim that contains a signed token's scope. The scope is only checked for blank or \
             duplicate values."),
    string("sasl.oauthbearer.sub.claim.name").default_to("sub").low_importance()
        .doc("The name of the claim that contains a signed token's subject."),
    string("sasl.oauthbearer.token.endpoint.url").default_null()
        .doc("The URL (https, http or file) from which this node obtains its own OAuth tokens. A file is reread for \
             each authentication."),
];
