# shellcheck shell=bash disable=SC2034
# Lets the scripts that make packages handle programs of another architecture. They source this file.

# Sets `architecture` and `cpu` to Debian's and RPM's name for the machine of program $1, and `objcopy` to a tool for it.
choose_machine() {
    case $(LC_ALL=C readelf --file-header "$1") in
    *X86-64*) architecture=amd64 cpu=x86_64 ;;
    *AArch64*) architecture=arm64 cpu=aarch64 ;;
    *) architecture=$(dpkg --print-architecture) cpu=$(uname -m) ;;
    esac
    objcopy=objcopy emulator=()
    [ "$cpu" = "$(uname -m)" ] || objcopy=$cpu-linux-gnu-objcopy emulator=("qemu-$cpu-static" -L "/usr/$cpu-linux-gnu")
}

# Runs a program for that machine.
run_program() { "${emulator[@]}" "$@"; }
