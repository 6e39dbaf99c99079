fn main() -> std::process::ExitCode {
    ringkeeper_latency::main()
}
