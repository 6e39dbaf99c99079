fn main() -> std::process::ExitCode {
    ringkeeper_cli::main(env!("RINGKEEPER_VERSION_LINE"))
}
