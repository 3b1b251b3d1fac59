//! The program `dqlite-node`.

fn main() -> std::process::ExitCode {
    dqlite_node::main()
}
