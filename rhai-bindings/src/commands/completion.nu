# Completion of etcdsh for Nushell 0.109 and later.
def "nu-complete etcdsh" [words: list<string>] {
    with-env {ETCDSH_COMPLETE: fish} { ^etcdsh -- ...$words } | lines | each {|line|
        let parts = $line | split row "\t"
        {value: $parts.0, description: $parts.1?}
    }
}

@complete "nu-complete etcdsh"
export extern etcdsh []
