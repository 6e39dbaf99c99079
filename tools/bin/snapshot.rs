fn main() -> std::process::ExitCode {
    ringkeeper_snapshot::main()
}
