//! Authentication with the broker's users, and authorization by its ACLs.

use anyhow::{Result, ensure};
use openssl::base64::encode_block;
use openssl::ssl::{SslConnector, SslFiletype, SslMethod};
use ottla_testkit::{NodeOptions, free_address, tls_store_path, wait_until};
use serde_json::{Value, json};

use super::{LISTENER, Registry, TIMEOUT, avro};
use crate::security::SecuredNode;

const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const ADMIN_JAAS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=admin \
    password=first user_admin=first;";

struct SaslRegistry {
    node: SecuredNode,
    address: String,
}

impl SaslRegistry {
    fn start(options: NodeOptions) -> Result<Self> {
        let address = free_address()?;
        let options = options.with_properties(&[
            (LISTENER, &address),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512,OAUTHBEARER"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("listener.name.clients.plain.sasl.jaas.config", ADMIN_JAAS),
            ("authorizer.class.name", AUTHORIZER),
            ("super.users", "User:admin;User:ANONYMOUS"),
        ]);
        Ok(Self { node: SecuredNode::start("SASL_PLAINTEXT", options)?, address })
    }

    fn with_authorization(&self, value: String) -> Registry {
        Registry { address: self.address.clone(), authorization: Some(value) }
    }

    fn user(&self, user_info: &str) -> Registry {
        self.with_authorization(format!("Basic {}", encode_block(user_info.as_bytes())))
    }

    fn administer(&self, line: &str, stdin: &str) -> Result<()> {
        let jaas = format!("sasl.jaas.config={ADMIN_JAAS}");
        let settings = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", &jaas];
        let config = self.node.write_client_config("admin", &settings)?;

        let result = self.node.run(&config, &Vec::from_iter(line.split(' ')), stdin)?;
        ensure!(result.code == Some(0), "{line}: {}", result.stderr);
        Ok(())
    }
}

/// Waits, because a change of users or ACLs reaches the broker a moment after it is acknowledged.
fn expect_status(client: &Registry, request: &str, body: &Value, expected: u16) -> Result<()> {
    let (method, path) = request.split_once(' ').unwrap();
    wait_until(&format!("status {expected} for {request}"), TIMEOUT, || {
        client.call(method, path, body).is_ok_and(|it| it.status == expected)
    })
}

fn unsecured_token(subject: &str, expires: u64) -> String {
    let encode = |json: Value| {
        let text = encode_block(json.to_string().as_bytes());
        text.trim_end_matches('=').replace('+', "-").replace('/', "_")
    };
    let claims = json!({"sub": subject, "iat": 1, "exp": expires});
    format!("Bearer {}.{}.", encode(json!({"alg": "none"})), encode(claims))
}

#[test]
fn requests_need_a_current_password_or_token() -> Result<()> {
    let registry = SaslRegistry::start(NodeOptions::default())?;
    let expect =
        |client: Registry, status| expect_status(&client, "GET /subjects", &Value::Null, status);

    let anonymous = Registry::at(&registry.address).call("GET", "/", &Value::Null)?;
    ensure!(
        anonymous.status == 401 && anonymous.head.contains("www-authenticate: Basic"),
        "{anonymous:?}"
    );

    registry.administer("user add ada", "hu:sh\n")?;
    for (user_info, status) in [
        ("admin:first", 200),
        ("ada:hu:sh", 200),
        ("ada:hu", 401),
        ("admin:", 401),
        (":", 401),
        ("eve:x", 401),
    ] {
        expect(registry.user(user_info), status)?;
    }
    expect(registry.with_authorization(unsecured_token("ada", 4_000_000_000)), 200)?;
    expect(registry.with_authorization(unsecured_token("ada", 2)), 401)?;

    // The verified password is cached by now.
    registry.administer("user delete ada", "")?;
    expect(registry.user("ada:hu:sh"), 401)?;

    let log = registry.node.process.output();
    ensure!(log.contains("invalid password for user eve") && !log.contains("hu:sh"), "{log}");
    Ok(())
}

#[test]
fn subjects_take_their_own_acls_and_those_of_their_topic() -> Result<()> {
    let registry = SaslRegistry::start(NodeOptions::default())?;
    let admin = registry.user("admin:first");
    let ada = registry.user("ada:hush");
    let schema = avro("R", "int");

    let secret = admin.register("secret", &avro("Secret", "int"))?;
    registry.administer("user add ada", "hush\n")?;
    expect_status(&ada, "POST /subjects/orders-value/versions", &schema, 403)?;

    registry.administer("acl grant ada write --topic orders", "")?;
    expect_status(&ada, "POST /subjects/orders-value/versions", &schema, 200)?;
    ensure!(ada.get("/subjects")? == json!(["orders-value"]));

    for (request, body) in [
        (format!("GET /schemas/ids/{secret}"), Value::Null),
        ("POST /subjects/:.other:orders-value/versions".to_owned(), schema.clone()),
        ("DELETE /subjects/orders-value".to_owned(), Value::Null),
        ("PUT /config/orders-value".to_owned(), json!({"compatibility": "NONE"})),
        ("PUT /mode".to_owned(), json!({"mode": "READONLY"})),
        ("GET /ottla/status".to_owned(), Value::Null),
    ] {
        expect_status(&ada, &request, &body, 403)?;
    }

    registry.administer("acl grant ada describe --topic @secret", "")?;
    expect_status(&ada, &format!("GET /schemas/ids/{secret}"), &Value::Null, 200)?;

    registry.administer("acl grant ada write --topic @orders-value --deny", "")?;
    expect_status(&ada, "POST /subjects/orders-value/versions", &schema, 403)
}

#[test]
fn subject_without_an_acl_is_not_open_if_its_topic_has_one() -> Result<()> {
    let options = NodeOptions::default().with_property("allow.everyone.if.no.acl.found", "true");
    let registry = SaslRegistry::start(options)?;
    let ada = registry.user("ada:hush");
    let schema = avro("R", "int");

    registry.administer("user add ada", "hush\n")?;
    expect_status(&ada, "POST /subjects/orders-value/versions", &schema, 200)?;

    registry.administer("acl grant bob write --topic orders", "")?;
    expect_status(&ada, "POST /subjects/orders-value/versions", &schema, 403)
}

#[test]
fn client_certificate_is_required_and_gives_the_principal() -> Result<()> {
    let address = free_address()?;
    let options = NodeOptions::default().with_properties(&[
        (LISTENER, &address),
        ("ssl.keystore.location", &tls_store_path("server.jks")),
        ("ssl.keystore.password", "secret"),
        ("ssl.key.password", "key-secret"),
        ("ssl.truststore.location", &tls_store_path("trust.jks")),
        ("ssl.truststore.password", "secret"),
        ("ssl.client.auth", "required"),
        ("ssl.principal.mapping.rules", "RULE:^.*$/mapped/"),
    ]);
    let node = SecuredNode::start("SSL", options)?;
    let registry = Registry::at(&address);

    let register = |has_certificate: bool| -> Result<u16> {
        let mut connector = SslConnector::builder(SslMethod::tls_client())?;
        connector.set_ca_file(tls_store_path("ca.pem"))?;
        if has_certificate {
            connector.set_certificate_chain_file(tls_store_path("client.pem"))?;
            connector.set_private_key_file(tls_store_path("client.pem"), SslFiletype::PEM)?;
        }

        let stream = connector.build().connect("localhost", registry.connect()?)?;
        Ok(registry.call_on(stream, "POST", "/subjects/s/versions", &avro("R", "int"))?.status)
    };

    ensure!(register(false).is_err() && registry.get("/subjects").is_err());
    ensure!(register(true)? == 200);
    node.process.wait_for_output("Principal = User:mapped from host", TIMEOUT).map(drop)
}
