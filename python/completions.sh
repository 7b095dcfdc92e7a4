# Sourced by ./corral: prints the shell completion script.
# shellcheck shell=bash disable=SC2154 # `commands`, `stages` and `exit_usage` are the entry's

completions() {
    local words="$commands --help --version" after
    # One list of words a command; both shells choose by the same case.
    after="test) candidates='$stages --full --exhaustive --quick --ci -k' ;;
        bench) candidates='inbound tamq bridge end-to-end start idle writes memory acp isolation follow checks replication console --quick --check --json' ;;
        chaos) candidates='inbound tamq bridge night --seeds --seed' ;;
        completions) candidates='bash zsh' ;;
        docs) candidates='--dir --serve' ;;
        demo) candidates='--seed --messages --json --server --keep --report --no-rooms' ;;
        status) candidates='--dir --watch --json' ;;
        doctor) candidates='--dir --all --json' ;;
        messages) candidates='--attention --state --origin --agent --sender --room --since --until --limit --cursor --dir --json' ;;
        clones) candidates='--dir --json' ;;
        console) candidates='--dir --port' ;;
        service) candidates='install restart status uninstall --dir' ;;
        setup) candidates='--test' ;;
        up) candidates='redis runner daemon --bridge --acp --preset --mode --auto-continue --task-cost-max --no-task-cost-max --allow-always --allow-mode --mcp-config --a2a --model-url --model --system --transcriber --env --env-file --add --dir --print-dir --agent --server' ;;
        vm) candidates='list image run prove debug host --seed --container --driver --side-by-side' ;;"
    case ${1-} in
        bash)
            cat <<BASH
_corral_program() { # delegate to the program's own completion
    local name=\${COMP_WORDS[1]//-/_}
    env "_\${name^^}_COMPLETE=bash_complete" "COMP_WORDS=\${COMP_WORDS[*]:1}" \\
        "COMP_CWORD=\$((COMP_CWORD - 1))" "\${COMP_WORDS[0]/#\~/\$HOME}" "\${COMP_WORDS[1]}" \\
        2>/dev/null | sed -n 's/^plain,//p'
}
_corral() {
    local candidates='' name=\${COMP_WORDS[1]-}
    case \$name in
        $after
        cowboy | tamq | a2a-bridge | corral-gateway) [ "\$COMP_CWORD" -le 1 ] || candidates=\$(_corral_program) ;;
    esac
    [ "\$COMP_CWORD" -gt 1 ] || candidates='$words'
    COMPREPLY=(\$(compgen -W "\$candidates" -- "\${COMP_WORDS[COMP_CWORD]}"))
}
complete -o default -F _corral corral ./corral
BASH
            ;;
        zsh)
            cat <<ZSH
#compdef corral
_corral_program() { # delegate to the program's own completion
    local name=\${\${(U)words[2]}//-/_}
    env "_\${name}_COMPLETE=bash_complete" "COMP_WORDS=\${words[2,-1]}" \\
        "COMP_CWORD=\$((CURRENT - 2))" \${~words[1]} \$words[2] 2>/dev/null | sed -n 's/^plain,//p'
}
_corral() {
    local candidates='$words'
    if ((CURRENT > 2)); then case \$words[2] in
        $after
        cowboy | tamq | a2a-bridge | corral-gateway) candidates=\$(_corral_program) ;;
        *) _files; return ;;
    esac; fi
    compadd -- \${=candidates}
}
compdef _corral corral ./corral
ZSH
            ;;
        *) die "$exit_usage" 'usage: ./corral completions bash|zsh' ;;
    esac
}
