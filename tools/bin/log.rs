fn main() -> std::process::ExitCode {
    ringkeeper_log::main()
}
