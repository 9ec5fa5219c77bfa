// Reads the cases that oracle.rs prints, and writes the digests of Confluent's results in the order of its COLUMNS.
// The results themselves go to standard error.

import io.confluent.kafka.schemaregistry.avro.AvroSchema;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;

public class Oracle {
    public static void main(String[] args) {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var details = new PrintStream(System.err, true, StandardCharsets.UTF_8);

        input.lines().filter(line -> line.startsWith("case\t")).forEach(line -> {
            List<String> digests = new ArrayList<>();
            for (Supplier<String> column : columns(line.substring("case\t".length()))) {
                try {
                    String result = column.get();
                    details.println(result);
                    digests.add(result.length() == 1 ? result : String.format("%06x", result.hashCode() & 0xffffff));
                } catch (RuntimeException | StackOverflowError error) {
                    details.println(error.toString().replace('\n', ' '));
                    digests.add("!");
                }
            }
            System.out.println(String.join(" ", digests));
        });
    }

    static List<Supplier<String>> columns(String line) {
        String[] texts = line.split("\t");
        return List.of(
            () -> line,
            () -> isRegistrable(texts, 0),
            () -> isRegistrable(texts, 1),
            () -> parse(texts, 0, false).canonicalString(),
            () -> parse(texts, 0, false).normalize().canonicalString(),
            () -> parse(texts, 0, false).formattedString("resolved"),
            () -> parse(texts, 1, false).canonicalString(),
            () -> parse(texts, 1, false).isBackwardCompatible(parse(texts, 0, false)).isEmpty() ? "y" : "n",
            () -> parse(texts, 0, false).isBackwardCompatible(parse(texts, 1, false)).isEmpty() ? "y" : "n");
    }

    static String isRegistrable(String[] texts, int index) {
        try {
            parse(texts, index, true);
            return "y";
        } catch (RuntimeException | StackOverflowError error) {
            return "n";
        }
    }

    static AvroSchema parse(String[] texts, int index, boolean isNew) {
        Map<String, String> imports = new LinkedHashMap<>();
        for (int i = 2; i < texts.length; i++) {
            imports.put("import" + i, texts[i]);
        }
        return new AvroSchema(texts[index], List.of(), imports, null, isNew);
    }
}
