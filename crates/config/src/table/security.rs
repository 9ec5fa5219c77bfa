//! Authorization, TLS, SASL and delegation tokens.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.3; descriptions and support status are Ottla's.

use crate::key::{Key, boolean, class, double, int, list, long, password, short, string};

/// Why the keys that configure Kafka's Kerberos ticket renewal thread have no effect in Ottla.
const NO_TICKET_RENEWAL: &str = "the system's Kerberos library obtains tickets on demand";

/// The unsupported feature that a key requires if it names a class other than Kafka's built-in ones.
const JAVA_CLASS_LOADING: &str = "loading Java classes";

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    string("authorizer.class.name").or("").low()
        .doc("The authorizer: Kafka's StandardAuthorizer enables ACLs, and custom classes are rejected. If empty, all \
             operations are allowed."),
    class("principal.builder.class").or("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder").per_broker()
        .unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that builds a principal from a connection's authenticated identity."),
    string("security.providers").null().low().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java classes that supply security providers."),
    password("delegation.token.secret.key").null()
        .doc("The secret key used to generate and verify delegation tokens. If not set, tokens are disabled."),
    long("delegation.token.max.lifetime.ms").or("604800000").at_least(1)
        .doc("The maximum lifetime of a delegation token."),
    long("delegation.token.expiry.time.ms").or("86400000").at_least(1)
        .doc("The time after which a delegation token expires unless it is renewed."),
    long("delegation.token.expiry.check.interval.ms").or("3600000").at_least(1).low()
        .doc("The interval at which expired delegation tokens are removed."),
    boolean("ssl.allow.dn.changes").or("false").low()
        .doc("Whether an updated certificate may have a different distinguished name than the current one."),
    boolean("ssl.allow.san.changes").or("false").low()
        .doc("Whether an updated certificate may omit subject alternative names that the current one has."),
    list("ssl.cipher.suites").or("").list(&[], true).per_broker()
        .doc("The enabled TLS cipher suites; unsupported ones are ignored. If empty, all supported ones are enabled."),
    string("ssl.client.auth").or("none").one_of(&["required", "requested", "none"]).per_broker()
        .doc("Whether clients must present a TLS certificate. For a SASL_SSL listener, set \
             listener.name.NAME.ssl.client.auth instead."),
    list("ssl.enabled.protocols").or("TLSv1.2,TLSv1.3").list(&[], true).per_broker()
        .doc("The enabled TLS versions: TLSv1.2, TLSv1.3 or both. Other entries are ignored."),
    string("ssl.protocol").or("TLSv1.3").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The preferred TLS protocol version."),
    string("ssl.provider").null().per_broker().no_effect("TLS always uses rustls with ring and OpenSSL, and is not FIPS-validated")
        .doc("The Java security provider used for TLS."),
    string("ssl.endpoint.identification.algorithm").or("https").low().per_broker()
        .doc("If not empty, this node verifies that a server's hostname matches the server's certificate."),
    class("ssl.engine.factory.class").null().low().per_broker().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that creates TLS engines. DefaultSslEngineFactory is built in."),
    password("ssl.key.password").null().per_broker()
        .doc("The password of the private key. If not set, ssl.keystore.password is used."),
    string("ssl.keymanager.algorithm").or("SunX509").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The key manager algorithm for TLS connections."),
    password("ssl.keystore.certificate.chain").null().per_broker()
        .doc("The certificate chain of ssl.keystore.key, in PEM format. Set both or neither."),
    password("ssl.keystore.key").null().per_broker()
        .doc("The private key in PEM format, instead of ssl.keystore.location. Requires ssl.keystore.type=PEM."),
    string("ssl.keystore.location").null().per_broker()
        .doc("The path of the key store, which contains the private key and its certificate chain."),
    password("ssl.keystore.password").null().per_broker()
        .doc("The password of the key store; required for JKS and PKCS12, and rejected for PEM."),
    string("ssl.keystore.type").or("JKS").per_broker()
        .doc("The format of the key store: JKS, PKCS12 or PEM."),
    string("ssl.principal.mapping.rules").or("DEFAULT").low()
        .doc("The rules that map a client certificate's distinguished name to a principal name."),
    string("ssl.secure.random.implementation").null().low().per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The random number generator used for TLS."),
    string("ssl.trustmanager.algorithm").or("PKIX").per_broker().no_effect("it configures Java's TLS implementation")
        .doc("The trust manager algorithm for TLS connections."),
    password("ssl.truststore.certificates").null().per_broker()
        .doc("The trusted certificates, instead of ssl.truststore.location. Requires ssl.truststore.type=PEM."),
    string("ssl.truststore.location").null().per_broker()
        .doc("The path of the trust store. If no trust store is configured, the default CAs are trusted."),
    password("ssl.truststore.password").null().per_broker()
        .doc("The password of a JKS or PKCS12 trust store; rejected for PEM."),
    string("ssl.truststore.type").or("JKS").per_broker()
        .doc("The format of the trust store: JKS, PKCS12 or PEM."),
    list("sasl.enabled.mechanisms").or("GSSAPI").list(&[], true).per_broker()
        .doc("The mechanisms that clients may use: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI."),
    string("sasl.mechanism.inter.broker.protocol").or("GSSAPI").per_broker()
        .doc("The SASL mechanism used for inter-broker communication."),
    string("sasl.mechanism.controller.protocol").or("GSSAPI").high()
        .doc("The SASL mechanism used for communication with controllers."),
    password("sasl.jaas.config").null().per_broker()
        .doc("The JAAS login module and its options."),
    class("sasl.client.callback.handler.class").null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles client-side SASL callbacks. No class is built in."),
    class("sasl.server.callback.handler.class").null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles server-side SASL callbacks. Kafka's PLAIN, GSSAPI and OAUTHBEARER \
             handlers are built in."),
    int("sasl.server.max.receive.size").or("524288")
        .doc("The maximum size of a request that the broker accepts before SASL authentication completes."),
    class("sasl.login.callback.handler.class").null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that handles SASL login callbacks. Kafka's OAUTHBEARER handlers are built in."),
    class("sasl.login.class").null().unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class for SASL login. DefaultLogin, KerberosLogin and OAuthBearerRefreshingLogin are built in."),
    int("sasl.login.connect.timeout.ms").null().low()
        .doc("The timeout for connecting to the identity provider's token endpoint; 10 seconds if not set."),
    int("sasl.login.read.timeout.ms").null().low()
        .doc("The timeout for a response from the identity provider's token endpoint; 10 seconds if not set."),
    short("sasl.login.refresh.buffer.seconds").or("300").per_broker()
        .doc("How long before its expiry an OAuth token is refreshed at the latest. Ignored for short-lived tokens."),
    short("sasl.login.refresh.min.period.seconds").or("60").per_broker()
        .doc("The minimum wait before an OAuth token is refreshed. Ignored if the token would then be within the \
             refresh buffer of expiry."),
    double("sasl.login.refresh.window.factor").or("0.8").per_broker()
        .doc("The fraction of an OAuth token's lifetime after which it is refreshed."),
    double("sasl.login.refresh.window.jitter").or("0.05").per_broker()
        .doc("The maximum random jitter, as a fraction of the OAuth token's lifetime, added to the refresh time."),
    long("sasl.login.retry.backoff.ms").or("100").low()
        .doc("The initial backoff between login attempts to the identity provider. It doubles after each failure."),
    long("sasl.login.retry.backoff.max.ms").or("10000").low()
        .doc("The maximum total time spent retrying a token request to the identity provider."),
    string("sasl.kerberos.kinit.cmd").or("/usr/bin/kinit").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The path of the Kerberos kinit command."),
    long("sasl.kerberos.min.time.before.relogin").or("60000").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The minimum time between Kerberos login attempts."),
    list("sasl.kerberos.principal.to.local.rules").or("DEFAULT").list(&[], true).per_broker()
        .doc("The rules that map a Kerberos principal to a short name."),
    string("sasl.kerberos.service.name").null().per_broker()
        .doc("The Kerberos service name of the nodes that this node connects to. Overrides the JAAS serviceName."),
    double("sasl.kerberos.ticket.renew.jitter").or("0.05").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The random jitter, as a fraction, added to a Kerberos ticket's renewal time."),
    double("sasl.kerberos.ticket.renew.window.factor").or("0.8").per_broker().no_effect(NO_TICKET_RENEWAL)
        .doc("The fraction of a Kerberos ticket's lifetime after which it is renewed."),
    string("sasl.oauthbearer.assertion.algorithm").or("RS256").one_of_any_case(&["ES256", "RS256"])
        .doc("The algorithm used to sign the client assertion."),
    string("sasl.oauthbearer.assertion.claim.aud").null()
        .doc("The audience (aud) claim of the client assertion."),
    int("sasl.oauthbearer.assertion.claim.exp.seconds").or("300").between(0, 86_400).low()
        .doc("The lifetime of the client assertion, which determines its exp claim."),
    string("sasl.oauthbearer.assertion.claim.iss").null()
        .doc("The issuer (iss) claim of the client assertion. If set, an assertion replaces the client secret."),
    boolean("sasl.oauthbearer.assertion.claim.jti.include").or("false")
        .doc("Whether each client assertion includes a unique id (jti) claim."),
    int("sasl.oauthbearer.assertion.claim.nbf.seconds").or("60").between(0, 3600).low()
        .doc("How far in the past the client assertion becomes valid, which determines its nbf claim."),
    string("sasl.oauthbearer.assertion.claim.sub").null()
        .doc("The subject (sub) claim of the client assertion."),
    string("sasl.oauthbearer.assertion.file").null()
        .doc("The path of a pre-generated client assertion. If set, the other assertion configs are ignored."),
    string("sasl.oauthbearer.assertion.private.key.file").null()
        .doc("The path of the file that contains the private key for signing the client assertion."),
    password("sasl.oauthbearer.assertion.private.key.passphrase").null()
        .doc("The passphrase of the private key that signs the client assertion."),
    string("sasl.oauthbearer.assertion.template.file").null()
        .doc("The path of a template file with static headers and claims for the client assertion."),
    string("sasl.oauthbearer.client.credentials.client.id").null()
        .doc("The client id used to authenticate to the identity provider."),
    password("sasl.oauthbearer.client.credentials.client.secret").null()
        .doc("The client secret used to authenticate to the identity provider."),
    int("sasl.oauthbearer.clock.skew.seconds").or("30").low()
        .doc("The tolerated clock skew between the broker and the identity provider."),
    list("sasl.oauthbearer.expected.audience").or("").list(&[], true).high()
        .doc("The accepted values of a token's aud claim. If empty, tokens that have an aud claim are rejected."),
    string("sasl.oauthbearer.expected.issuer").null().high()
        .doc("The issuer that a token's iss claim must match. If not set, any issuer is accepted."),
    long("sasl.oauthbearer.jwks.endpoint.refresh.ms").or("3600000").low()
        .doc("The interval between JWKS refreshes, which must be positive. A JWKS at a file: URL is reread at least \
             every 10 seconds."),
    long("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms").or("100").low()
        .doc("The initial backoff before retrying a failed JWKS request."),
    long("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms").or("10000").low()
        .doc("The maximum backoff before retrying a failed JWKS request. It must not be below the initial backoff."),
    string("sasl.oauthbearer.jwks.endpoint.url").null()
        .doc("The URL (https, http or file) of the JWKS used to verify tokens. If not set, OAUTHBEARER accepts \
             unsigned tokens by default."),
    class("sasl.oauthbearer.jwt.retriever.class").or("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever")
        .unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that retrieves tokens. Kafka's public JwtRetriever classes are built in."),
    class("sasl.oauthbearer.jwt.validator.class").or("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator")
        .unsupported(JAVA_CLASS_LOADING)
        .doc("The Java class that validates tokens. DefaultJwtValidator and BrokerJwtValidator are built in."),
    string("sasl.oauthbearer.scope").null()
        .doc("The scope to request from the identity provider."),
    string("sasl.oauthbearer.scope.claim.name").or("scope").low()
        .doc("The name of the claim that contains the scope."),
    string("sasl.oauthbearer.sub.claim.name").or("sub").low()
        .doc("The name of the claim that contains the subject."),
    string("sasl.oauthbearer.token.endpoint.url").null()
        .doc("The URL (https, http or file) from which this node obtains its own OAuth tokens."),
];
