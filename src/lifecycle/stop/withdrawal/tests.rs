use super::*;
use convene_consul::gossip::{GossipMember, MemberState};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// How many clients share one socket, which keeps 1,000 of them within the limit of open files.
const CLIENTS_PER_SOCKET: usize = 10;

fn member(name: &str, role: &str, ip: Ipv4Addr, port: u16) -> GossipMember {
    let tags = json!({"id": name, "role": role, "port": "8300"});
    GossipMember {
        name: name.to_owned(),
        addr: ip.octets().to_vec().into(),
        port,
        meta: [vec![255], rmp_serde::to_vec(&tags).unwrap()]
            .concat()
            .into(),
        incarnation: 1,
        state: MemberState::Alive,
        vsn: Vec::new().into(),
    }
}

/// Runs the rounds against a leader that responds to only the first `exchanges` connections.
/// Returns the result, and how many packets each socket of the clients has received.
async fn run_rounds(sockets: usize, exchanges: u32) -> (Result<(), Error>, Vec<usize>) {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let (port, own_ip) = (listener.local_addr().unwrap().port(), [127, 0, 0, 2].into());
    let mut members = vec![
        member("own", "consul", own_ip, port),
        member("leader", "consul", LOOPBACK, port),
    ];
    // Another address than the leader's, whose TCP port may equal one of these UDP ports.
    let clients_ip = Ipv4Addr::new(127, 0, 0, 3);
    let sockets: Vec<_> = (0..sockets)
        .map(|_| std::net::UdpSocket::bind((clients_ip, 0)).unwrap())
        .collect();
    for socket in &sockets {
        socket.set_nonblocking(true).unwrap();
        let client = member(
            "client",
            "node",
            clients_ip,
            socket.local_addr().unwrap().port(),
        );
        members.extend(vec![client; CLIENTS_PER_SOCKET]);
    }
    // A response has the format of a request.
    let mut response = Vec::new();
    let recorder = tokio::io::join(tokio::io::empty(), &mut response);
    let _ = gossip::exchange(recorder, &Encryption::default(), &members).await;
    tokio::spawn(async move {
        for _ in 0..exchanges {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&response).await.unwrap();
            stream.shutdown().await.unwrap();
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    let withdrawal = Withdrawal {
        parties: Parties {
            name: "own".to_owned(),
            node_id: "own".to_owned(),
            gossip_address: (own_ip, port).into(),
            leader_rpc_address: (LOOPBACK, 8300).into(),
            suspicion_mult: 4,
        },
        encryption: Encryption::default(),
    };
    let result = withdrawal.run_rounds_after_exit().await;
    let count = |socket: &std::net::UdpSocket| {
        std::iter::from_fn(|| socket.recv(&mut [0; 64]).ok()).count()
    };
    (result, sockets.iter().map(count).collect())
}

#[tokio::test]
async fn each_round_reaches_1000_members() {
    let (result, packets) = run_rounds(100, 2 * ROUNDS_AFTER_EXIT).await;
    result.unwrap();
    assert_eq!(packets, [3 * CLIENTS_PER_SOCKET; 100]);
}

#[tokio::test]
async fn no_member_is_told_before_the_leader_has_the_suspicion() {
    let (result, packets) = run_rounds(1, 1).await;
    assert!(matches!(result, Err(Error::Gossip(_))), "{result:?}");
    assert_eq!(packets, [0]);
}
