//! The codes for findings of the script checker.

use super::declare_codes;

declare_codes! {
    "Findings of the script checker";

    CANNOT_IMPORT = "cannot_import" {
        meaning: "An imported module is missing or unreadable, or the import is circular.",
        remedy: "Correct the path, or move what the modules share into a third one.",
    }
    IGNORED_RESULT = "ignored_result" {
        meaning: "Nothing looks at the verdict of a check, which does not throw if it finds a problem.",
        remedy: "Pass `fail_on`, or test the result.",
    }
    INTEGER_DIVISION = "integer_division" {
        meaning: "A division of two integers drops the fraction that the script then uses.",
        remedy: "Convert one operand with `.to_float()`.",
    }
    LOCKED_VARIABLE = "locked_variable" {
        meaning: "A closure uses the variable that its method is changing.",
        remedy: "Let the closure use a copy of the variable; the finding shows how.",
    }
    LOST_CHANGE = "lost_change" {
        meaning: "An assignment changes only a copy, such as a parameter or the variable of a loop.",
        remedy: "Return the new value, or assign to the array by index.",
    }
    MISSING_DRY_RUN = "missing_dry_run" {
        meaning: "The script reads the result of a program that a dry run skips.",
        remedy: "If the program only reads, pass `dry_run: false` to `run`. Otherwise use its result only in a real run.",
    }
    NO_RESULT = "no_result" {
        meaning: "The script uses the result of a function that returns nothing.",
        remedy: "Call the function in a statement of its own, and then use the variable that it has changed.",
    }
    STRING_AS_NUMBER = "string_as_number" {
        meaning: "A key or a value, which is a string, is compared with a number.",
        remedy: "Convert it first with `.to_int()` or `.to_float()`.",
    }
    SYNTAX = "syntax" {
        meaning: "The script is not valid Rhai.",
        remedy: "Correct it at the position that the finding shows.",
    }
    UNKNOWN_CODE = "unknown_code" {
        meaning: "The script compares the code of an error with a word that is no code.",
        remedy: "Correct the spelling; the finding suggests a similar code if there is one.",
    }
    UNKNOWN_FIELD = "unknown_field" {
        meaning: "The script reads a field that the value does not have.",
        remedy: "Correct the name; `etcdsh docs` lists the columns of each operation.",
    }
    UNKNOWN_FUNCTION = "unknown_function" {
        meaning: "The script calls a function that does not exist for this value or module.",
        remedy: "Correct the name; `etcdsh docs` lists the functions.",
    }
    UNKNOWN_MODULE = "unknown_module" {
        meaning: "The script uses a module that it has not imported.",
        remedy: "Import the module under that name, or correct the name.",
    }
    UNKNOWN_VARIABLE = "unknown_variable" {
        meaning: "The script uses a variable that is not defined in this scope.",
        remedy: "Correct the name, or pass the value as a parameter; a function sees no outer variables.",
    }
    UNKNOWN_WORD = "unknown_word" {
        meaning: "The script compares a column with a word that it can never have.",
        remedy: "Use one of the values that `etcdsh docs` lists for the column.",
    }
    UNUSED_RESULT = "unused_result" {
        meaning: "A closure on a stream never runs, because nothing reads the rows.",
        remedy: "Use a `for` loop, or read the rows with `.to_array()`.",
    }
    WRONG_NUMBER_OF_ARGUMENTS = "wrong_number_of_arguments" {
        meaning: "A function or a closure is called with more or fewer arguments than it takes.",
        remedy: "Make the call match the definition, and pass named arguments in one map.",
    }
    WRONG_QUOTES = "wrong_quotes" {
        meaning: "A string has an interpolation or an escape that has no effect between its kind of quotes.",
        remedy: "Use backticks for interpolation, and double quotes for escapes.",
    }
    WRONG_SCALE = "wrong_scale" {
        meaning: "A fraction or a number of nanoseconds is compared with a number of another scale.",
        remedy: "Write 80 percent as 0.8, and a duration as a string with a unit.",
    }
    WRONG_VALUE = "wrong_value" {
        meaning: "The script uses a value that is valid, but very likely not the intended one.",
        remedy: "Use the value that the finding suggests, such as `()` instead of an empty string for a missing \
            value.",
    }
}
