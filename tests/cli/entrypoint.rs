//! Tests convene as the entrypoint of the Consul image, where the binary is named
//! `docker-entrypoint.sh`.

use std::process::Command;
use support::fake_agent::{agent, fake};
use support::server::{BIN, LocalServer};

/// Runs the image's entrypoint with these arguments, and returns the exit code. `/usr/local` is
/// laid out as in the image that `Dockerfile` builds.
fn run(server: &mut LocalServer, words: &[String]) -> i32 {
    run_wrapped(server, &[], words)
}

/// Like [`run`], but with the wrapper command `wrapper` in front of the entrypoint.
fn run_wrapped(server: &mut LocalServer, wrapper: &[&str], words: &[String]) -> i32 {
    let set_up_image = "mount -t tmpfs none /usr/local && mkdir /usr/local/bin /usr/local/libexec && ln -s \"$1\" /usr/local/libexec && \
                 ln -s \"$2\" /usr/local/bin/docker-entrypoint.sh && shift 2 && exec \"$@\"";
    server
        .set("CONVENE_EXPECT", "1")
        .set("CONVENE_DISCOVER", "static:127.0.0.1");
    let environment = server.convene(words);
    let mut command = Command::new("unshare");
    command.args([
        "-m",
        "sh",
        "-c",
        set_up_image,
        "sh",
        &format!("{BIN}/docker-entrypoint.sh"),
    ]);
    command.arg(environment.get_program()).args(wrapper);
    command
        .arg("/usr/local/bin/docker-entrypoint.sh")
        .args(words)
        .env_clear();
    command.envs(
        environment
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    server.spawn(command);
    server.wait_for_exit()
}

#[test]
#[ignore = "needs root, unshare"]
fn runs_agents_and_passes_other_commands_to_the_original_entrypoint() {
    let mut server = fake("echo \"words: $*\"; exit 7");
    let command = agent(&server);
    assert_eq!(run(&mut server, &command), 7, "{}", server.output());
    assert!(server.output().contains(" -hcl={"), "{}", server.output());
    let convene = env!("CARGO_BIN_EXE_convene");
    for wrapper in [
        &[convene, "run", "--"][..],
        &[convene, "run", "--", "timeout", "20"],
        &[convene, "run", "--exec", "--"],
    ] {
        assert_eq!(
            run_wrapped(&mut server, wrapper, &command),
            7,
            "{wrapper:?}: {}",
            server.output()
        );
        let words = server.output();
        let words = words
            .lines()
            .rfind(|line| line.starts_with("words: "))
            .unwrap();
        assert_eq!(
            words.matches("-hcl=").count(),
            1,
            "only one convene may add its config: {words}"
        );
    }
    for words in [
        "agent -dev -client 0.0.0.0",
        "consul agent -help",
        "version",
        "sh -c x",
        "",
    ] {
        let mut server = fake("echo \"words: $*\"; exit 7");
        let command: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        assert_eq!(run(&mut server, &command), 7);
        assert_eq!(server.output(), format!("words: {words}\n"));
    }
}
