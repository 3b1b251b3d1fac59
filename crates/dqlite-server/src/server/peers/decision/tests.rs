use dqlite_seeds::Seeds;

use super::*;

const NAMES: [&str; 3] = ["a:1", "b:1", "c:1"];

fn survey(address: &str, token: &str) -> Survey {
    Survey::new(address, &["C:1", "a:1", "b:1", "a:1"].map(String::from), token.to_owned())
}

/// Three empty nodes, each of which has seen the others.
fn acquainted() -> ([Survey; 3], Vec<Answer>) {
    let mut nodes = NAMES.map(|name| survey(name, name));
    let answers =
        |nodes: &[Survey]| nodes.iter().map(|it| Answer::Empty(it.own().clone())).collect::<Vec<_>>();
    let first = answers(&nodes);
    for node in &mut nodes {
        assert!(matches!(node.handle_answers(&first), Step::Wait(_)));
    }
    let second = answers(&nodes);
    (nodes, second)
}

#[test]
fn only_the_first_peer_founds() {
    let (nodes, answers) = acquainted();
    assert_eq!(nodes.map(|mut node| node.handle_answers(&answers) == Step::Found), [true, false, false]);
}

#[test]
fn any_doubt_about_a_peer_prevents_the_founding() {
    let other_list = Survey::new("b:1", &["a:1", "b:1"].map(String::from), "b:1".to_owned());
    for (at, answer, reason) in [
        (1, Answer::Silent("down".to_owned()), "down"),
        (1, Answer::Unusable("TLS".to_owned()), "TLS"),
        (1, Answer::Empty(other_list.own().clone()), "b:1 has other peers: a:1,b:1"),
        (1, Answer::Empty(survey("c:1", "c:1").own().clone()), "leads to the node with the address c:1"),
        (1, Answer::Empty(survey("b:1", "restarted").own().clone()), "has not reached all peers"),
        (0, Answer::Empty(survey("a:1", "twin").own().clone()), "another process answers"),
        (0, Answer::Node { leads: false }, "another process answers"),
    ] {
        let ([mut founder, ..], mut answers) = acquainted();
        answers[at] = answer;
        let step = founder.handle_answers(&answers);
        assert!(matches!(&step, Step::Wait(text) if text.to_string().contains(reason)), "{reason}: {step:?}");
    }
}

#[test]
fn a_peer_with_a_directory_is_joined_and_two_clusters_are_not() {
    let ([mut founder, ..], mut answers) = acquainted();
    answers[2] = Answer::Node { leads: true };
    assert_eq!(founder.handle_answers(&answers), Step::AskLeader(vec!["c:1".to_owned()]));
    answers[1] = Answer::Node { leads: true };
    assert!(
        matches!(founder.handle_answers(&answers), Step::Wait(text) if text.to_string().contains("b:1 and c:1"))
    );
}

/// A machine of the simulation.
enum Machine {
    /// With the answers of its current round.
    Waiting(Survey, Vec<Answer>),
    Member {
        runs: bool,
    },
}

/// Rounds are interleaved question by question with restarts and lost disks. Returns the number of foundings, or `None`
/// if one came while a peer had data. `trusting` is a seeded bug: the founder does not compare views.
fn simulate(mut seed: u64, trusting: bool) -> Option<u32> {
    let mut random = move |below: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(seed >> 40).unwrap() % below
    };
    let empty =
        |at: usize, step: u32| Machine::Waiting(survey(NAMES[at], &format!("{at}-{step}")), Vec::new());
    let mut machines = [0, 1, 2].map(|at| empty(at, 0));
    let mut founded = 0;
    for step in 1..2000 {
        let at = random(3);
        let has_cluster = machines.iter().any(|it| matches!(it, Machine::Member { .. }));
        let answers = machines.each_ref().map(|machine| match machine {
            Machine::Waiting(survey, _) => Answer::Empty(survey.own().clone()),
            Machine::Member { runs: true } => Answer::Node { leads: false },
            Machine::Member { runs: false } => Answer::Silent(String::new()),
        });
        match (&mut machines[at], random(12)) {
            (machine, 0) => *machine = empty(at, step),
            (Machine::Member { runs }, _) => *runs = !*runs,
            (Machine::Waiting(_, round), _) if round.len() < 3 => round.push(answers[round.len()].clone()),
            (Machine::Waiting(survey, round), _) => match survey.handle_answers(&std::mem::take(round)) {
                Step::Wait(text) if !(trusting && text.to_string().contains("has not reached")) => {}
                Step::AskLeader(_) if !has_cluster => {}
                Step::AskLeader(_) => machines[at] = Machine::Member { runs: true },
                _ if has_cluster => return None,
                _ => (machines[at], founded) = (Machine::Member { runs: true }, founded + 1),
            },
        }
    }
    Some(founded)
}

#[test]
fn no_order_of_questions_crashes_and_lost_disks_founds_a_second_cluster() {
    let seeds = Seeds::new(200);
    let founded = seeds.try_run(|seed| simulate(seed, false).ok_or("a second cluster"));
    assert!(!seeds.is_full() || founded.iter().sum::<u32>() > 200);
    assert!((0..200).any(|seed| simulate(seed, true).is_none()), "the seeded bug is not found");
}
