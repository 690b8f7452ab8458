//! Consul's port settings, each with its default or conventional number.

pub const SERVER_PORT: u16 = 8300;
pub const SERF_PORT: u16 = 8301;
pub const HTTP_PORT: u16 = 8500;
pub const HTTPS_PORT: u16 = 8501;

pub const SERVER: (&str, u16) = ("ports.server", SERVER_PORT);
pub const SERF_LAN: (&str, u16) = ("ports.serf_lan", SERF_PORT);
pub const SERF_WAN: (&str, u16) = ("ports.serf_wan", 8302);
pub const HTTP: (&str, u16) = ("ports.http", HTTP_PORT);
pub const HTTPS: (&str, u16) = ("ports.https", HTTPS_PORT);
pub const GRPC: (&str, u16) = ("ports.grpc", 8502);
pub const DNS: (&str, u16) = ("ports.dns", 8600);
