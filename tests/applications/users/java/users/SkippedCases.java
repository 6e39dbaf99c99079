package users;

import java.util.regex.Pattern;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Skips the cases of parameterized tests in whose name the pattern {@code users.skippedCases} occurs. */
public final class SkippedCases implements ExecutionCondition {

    private static final Pattern SKIPPED = Pattern.compile(System.getProperty("users.skippedCases", "(?!)"));

    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        if (SKIPPED.matcher(context.getDisplayName()).find()) {
            return ConditionEvaluationResult.disabled("users.skippedCases");
        }
        return ConditionEvaluationResult.enabled(null);
    }
}
