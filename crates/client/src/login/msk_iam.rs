//! The settings of IAM authentication with Amazon MSK, and the sources of its credentials and region.
//!
//! Unlike AWS's SDKs, this module reads no profile and contacts neither STS nor a metadata service.

mod message;

use std::sync::LazyLock;
use std::time::SystemTime;

use ottla_auth::JaasModule;
use ottla_types::Secret;
use regex::Regex;

use self::message::Signer;
use super::{LoginError, MSK_IAM_MECHANISM, MskIamMechanism};

pub(super) use self::message::check_response;

const ACCESS_KEY_ID: &str = "awsAccessKeyId";
const SECRET_ACCESS_KEY: &str = "awsSecretAccessKey";
const SESSION_TOKEN: &str = "awsSessionToken";
const REGION: &str = "awsRegion";
const OPTIONS: [&str; 4] = [ACCESS_KEY_ID, SECRET_ACCESS_KEY, SESSION_TOKEN, REGION];

/// The options of AWS's login module. Ignoring one could authenticate the client as another principal.
const UNSUPPORTED_OPTIONS: [&str; 14] = [
    "awsRoleArn",
    "awsProfileName",
    "awsAddDefaultProviders",
    "awsDebugCreds",
    "awsMaxBackOffTimeMs",
    "awsMaxRetries",
    "awsMskRegionProvider",
    "awsRoleAccessKeyId",
    "awsRoleExternalId",
    "awsRoleSecretAccessKey",
    "awsRoleSessionName",
    "awsRoleSessionToken",
    "awsShouldUseFips",
    "awsStsRegion",
];

/// The settings of IAM authentication with Amazon MSK, as parsed by [`super::Login::from_settings`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MskIamLogin {
    mechanism: MskIamMechanism,
    /// `None` if the credentials come from the environment.
    credentials: Option<AwsCredentials>,
    /// The region of brokers whose host name has none.
    region: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AwsCredentials {
    access_key_id: Secret,
    secret_access_key: Secret,
    session_token: Option<Secret>,
}

/// Looks up an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

impl MskIamLogin {
    /// Reads the JAAS options. The environment is not read before a connection authenticates, so that the caller can
    /// check [`Self::reads_environment`] first.
    pub(super) fn new(mechanism: MskIamMechanism, module: &JaasModule) -> Result<Self, LoginError> {
        check_option_names(module)?;

        // A blank option is an error, or an unresolved placeholder would select the environment's credentials.
        let required = |name| {
            let value = module.option(name).filter(|value| !value.expose().trim().is_empty());
            value.cloned().ok_or(LoginError::Missing(name))
        };
        let has_credentials = module.options().any(|(name, _)| name != REGION);
        let credentials = if has_credentials {
            Some(AwsCredentials {
                access_key_id: required(ACCESS_KEY_ID)?,
                secret_access_key: required(SECRET_ACCESS_KEY)?,
                session_token: required(SESSION_TOKEN).ok(),
            })
        } else {
            None
        };

        let region = module.option(REGION).map(|region| parse_region(REGION, region.expose()));
        let region = region.transpose().map_err(LoginError::MskIam)?;
        Ok(Self { mechanism, credentials, region })
    }

    pub(super) fn mechanism(&self) -> &'static str {
        match self.mechanism {
            MskIamMechanism::Native => MSK_IAM_MECHANISM,
            MskIamMechanism::OAuthBearer => "OAUTHBEARER",
        }
    }

    pub(super) fn reads_environment(&self) -> bool {
        self.credentials.is_none()
    }

    /// Builds the first SASL message for the broker at `host`, or returns the reason for the failure.
    pub(super) fn initial_message(&self, host: &str) -> Result<Vec<u8>, String> {
        let signer = self.signer(host, &|name| std::env::var(name).ok(), SystemTime::now())?;
        match self.mechanism {
            MskIamMechanism::Native => signer.native_message(host),
            MskIamMechanism::OAuthBearer => signer.oauth_message(),
        }
    }

    fn signer(
        &self,
        host: &str,
        environment: Environment<'_>,
        time: SystemTime,
    ) -> Result<Signer, String> {
        let variable = |name: &str| environment(name).filter(|value| !value.trim().is_empty());
        let credentials = match &self.credentials {
            Some(credentials) => credentials.clone(),
            None => credentials_from_environment(&variable)?,
        };

        let region = self.region(host, &variable)?;
        Ok(Signer { credentials, region, time })
    }

    fn region(&self, host: &str, environment: Environment<'_>) -> Result<String, String> {
        if let Some(region) = region_in_host(host).or_else(|| self.region.clone()) {
            return Ok(region);
        }

        let missing =
            format!("the host name {host} has no AWS region; set {REGION} in sasl.jaas.config");
        if !self.reads_environment() {
            return Err(missing);
        }

        for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
            if let Some(region) = environment(name) {
                return parse_region(name, &region);
            }
        }
        Err(format!("{missing}, or AWS_REGION in the environment"))
    }
}

fn check_option_names(module: &JaasModule) -> Result<(), LoginError> {
    if module.options().all(|(name, _)| OPTIONS.contains(&name)) {
        return Ok(());
    }

    // An unknown name is not shown: after a stray quote, part of a secret may be parsed as a name.
    let problem = match UNSUPPORTED_OPTIONS.iter().find(|name| module.option(name).is_some()) {
        Some(name) => format!("option {name} is not supported"),
        None => "an option is unknown".to_owned(),
    };
    Err(LoginError::MskIam(format!(
        "{problem}; the supported options are {}, and without the first three the credentials come from \
         AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN",
        OPTIONS.join(", ")
    )))
}

fn credentials_from_environment(environment: Environment<'_>) -> Result<AwsCredentials, String> {
    let required = |name: &str| {
        environment(name).map(Secret::from).ok_or_else(|| {
            format!(
                "no AWS credentials: {name} is not set, and sasl.jaas.config has no {ACCESS_KEY_ID}; profiles and \
                 instance or container roles are not supported"
            )
        })
    };

    Ok(AwsCredentials {
        access_key_id: required("AWS_ACCESS_KEY_ID")?,
        secret_access_key: required("AWS_SECRET_ACCESS_KEY")?,
        session_token: environment("AWS_SESSION_TOKEN").map(Secret::from),
    })
}

/// Checks only the characters, which become part of a URL, so that future regions work. `source` names the setting.
fn parse_region(source: &str, text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if text.is_empty() || !text.bytes().all(is_allowed) {
        return Err(format!("{source} is not an AWS region, such as us-east-1"));
    }

    Ok(text.to_owned())
}

/// The last region in a host name. An earlier one may be part of the cluster's name.
fn region_in_host(host: &str) -> Option<String> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let area = "(af|ap|ca|cn|eu|eusc-de|il|me|mx|sa|us)(-gov|-iso[a-z]?)?";
        let direction = "(central|east|west|(north|south)(east|west)?)";
        Regex::new(&format!(r"(?-u)\b{area}-{direction}-[0-9]+\b")).expect("the pattern is valid")
    });

    let host = host.to_ascii_lowercase();
    PATTERN.find_iter(&host).last().map(|region| region.as_str().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "awsAccessKeyId=id awsSecretAccessKey=hunter2";

    fn login(options: &str) -> Result<MskIamLogin, LoginError> {
        let modules = JaasModule::parse_all(&format!("IAMLoginModule required {options};"))?;
        MskIamLogin::new(MskIamMechanism::Native, &modules[0])
    }

    #[test]
    fn region_is_found_in_host_name() {
        for (host, expected) in [
            ("b-1.demo.abc123.c2.kafka.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("b-1.us-east-1.abc.c2.kafka.ap-southeast-2.amazonaws.com", Some("ap-southeast-2")),
            ("boot-abc.c1.kafka-serverless.us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
            ("B-1.DEMO.ABC.C2.KAFKA.CN-NORTH-1.AMAZONAWS.COM.CN", Some("cn-north-1")),
            ("kafka-eu-central-1.example.com", Some("eu-central-1")),
            ("campus-east-1.example.com", None),
            ("127.0.0.1", None),
        ] {
            assert_eq!(region_in_host(host).as_deref(), expected, "{host}");
        }
    }

    #[test]
    fn invalid_options_are_rejected_without_showing_secrets() {
        for (options, expected) in [
            ("awsRoleArn=hunter2 awsStsRegion=a", "option awsRoleArn is not supported"),
            (&format!("{KEYS} awsProfileName=a"), "option awsProfileName is not supported"),
            ("hunter2=a", "an option is unknown"),
            ("awsAccessKeyId=hunter2", "is missing awsSecretAccessKey"),
            ("awsSessionToken=hunter2", "is missing awsAccessKeyId"),
            (r#"awsAccessKeyId="" awsSecretAccessKey="""#, "is missing awsAccessKeyId"),
            (r#"awsRegion="hunter2/""#, "awsRegion is not an AWS region"),
        ] {
            let error = login(options).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{options}: {error}");
        }
    }

    #[test]
    fn static_credentials_never_read_the_environment() {
        let environment = |name: &str| panic!("read {name}");
        let region = |options: &str, host| {
            let signer = login(options).unwrap().signer(host, &environment, SystemTime::UNIX_EPOCH);
            signer.map(|signer| signer.region)
        };

        let with_region = format!("{KEYS} awsRegion=us-west-2");
        assert_eq!(region(&with_region, "kafka.eu-west-1.example").unwrap(), "eu-west-1");
        assert_eq!(region(&with_region, "kafka").unwrap(), "us-west-2");
        assert!(region(KEYS, "kafka").unwrap_err().ends_with("set awsRegion in sasl.jaas.config"));
    }

    #[test]
    fn environment_supplies_credentials_and_region() {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "hunter2"),
            ("AWS_SESSION_TOKEN", "token"),
            ("AWS_REGION", "us-west-2"),
            ("AWS_DEFAULT_REGION", "us-east-1"),
        ];
        let signer_without = |blank: &str| {
            let environment = |name: &str| {
                let (_, value) = variables.iter().find(|(key, _)| *key == name)?;
                Some(if name == blank { String::new() } else { (*value).to_owned() })
            };
            login("").unwrap().signer("kafka", &environment, SystemTime::UNIX_EPOCH)
        };

        let signer = signer_without("").unwrap();
        let expected = login(&format!("{KEYS} awsSessionToken=token")).unwrap().credentials;
        assert_eq!(Some(signer.credentials), expected);
        assert_eq!(signer.region, "us-west-2");

        assert_eq!(signer_without("AWS_REGION").unwrap().region, "us-east-1");
        assert_eq!(signer_without("AWS_SESSION_TOKEN").unwrap().credentials.session_token, None);
        let error = signer_without("AWS_SECRET_ACCESS_KEY").unwrap_err();
        assert!(error.contains("AWS_SECRET_ACCESS_KEY is not set"), "{error}");
    }
}
