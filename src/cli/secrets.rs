//! Command-line flags of `convene secrets`.

use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct SecretsArgs {
    /// Directory with the servers' Consul config
    ///
    /// Its datacenter and domain determine the hostnames in the server certificate.
    #[arg(
        long,
        env = "CONVENE_CONFIG_DIR",
        value_name = "DIR",
        default_value = "/config"
    )]
    pub config_dir: PathBuf,
    /// Server config that overrides those files
    #[arg(long, env = "EXTRA_CONFIG", value_name = "HCL")]
    pub extra_config: Option<String>,
    /// Directory with ACL policies
    ///
    /// For each file NAME.hcl, convene creates the policy consul-NAME and a token stored in the
    /// Secret consul-NAME-acl.
    #[arg(
        long,
        env = "CONVENE_POLICIES",
        value_name = "DIR",
        default_value = "/policies"
    )]
    pub policies: PathBuf,
    /// Directory for the credentials of the `consul` CLI
    ///
    /// convene writes ca.pem, client.pem and management-token there, for use in this container. Use
    /// an in-memory volume.
    #[arg(
        long,
        env = "CONVENE_FILES",
        value_name = "DIR",
        default_value = "/tmp"
    )]
    pub files: PathBuf,
    /// How often to check for missing secrets
    #[arg(
        long,
        env = "CONVENE_INTERVAL",
        value_name = "DURATION",
        default_value = "60s",
        value_parser = convene_pod::values::duration
    )]
    pub interval: Duration,
}
