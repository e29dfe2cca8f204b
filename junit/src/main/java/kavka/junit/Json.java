package kavka.junit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collection;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;

/// A value in the control API's JSON, where bytes are written as `{"base64": "..."}`.
///
/// The JDK has no JSON API, and a library's version could conflict with that of the application.
record Json(Object value) {
    private static final String BASE64 = "base64";

    static Json parse(String text) {
        return new Json(new Parser(text).value());
    }

    Json get(String field) {
        return new Json(((Map<?, ?>) value).get(field));
    }

    List<Json> items() {
        return ((List<?>) value).stream().map(Json::new).toList();
    }

    String text() {
        return (String) value;
    }

    int asInt() {
        return ((BigDecimal) value).intValueExact();
    }

    long asLong() {
        return ((BigDecimal) value).longValueExact();
    }

    /// Returns a record's key, value or header. One that a schema has decoded becomes JSON text.
    byte[] bytes() {
        return switch (value) {
            case null -> null;
            case String text -> text.getBytes(UTF_8);
            case Map<?, ?> map when map.keySet().equals(Set.of(BASE64)) ->
                Base64.getDecoder().decode(get(BASE64).text());
            default -> toString().getBytes(UTF_8);
        };
    }

    @Override
    public String toString() {
        return write(value);
    }

    private static String write(Object value) {
        return switch (value) {
            case null -> "null";
            case Number _, Boolean _ -> value.toString();
            case CharSequence text -> quote(text.toString());
            case byte[] bytes -> write(Map.of(BASE64, Base64.getEncoder().encodeToString(bytes)));
            case Collection<?> items -> items.stream().map(Json::write).collect(joining(",", "[", "]"));
            case Map<?, ?> map -> map.entrySet().stream()
                    .map(field -> quote(field.getKey().toString()) + ":" + write(field.getValue()))
                    .collect(joining(",", "{", "}"));
            default -> throw new IllegalArgumentException("Cannot write a " + value.getClass().getName()
                    + ": serialize it to a String or byte[], or use maps, lists, numbers and booleans");
        };
    }

    private static String quote(String text) {
        var quoted = new StringBuilder("\"");
        for (char each : text.toCharArray()) {
            if (each == '"' || each == '\\') {
                quoted.append('\\').append(each);
            } else if (each < ' ') {
                quoted.append("\\u").append(HexFormat.of().toHexDigits(each));
            } else {
                quoted.append(each);
            }
        }
        return quoted.append('"').toString();
    }

    /// A reader of the broker's responses, which are well-formed.
    private static final class Parser {
        private final String text;
        private int position;

        Parser(String text) {
            this.text = text;
        }

        Object value() {
            if (take('{')) {
                var fields = new LinkedHashMap<Object, Object>();
                while (!take('}')) {
                    fields.put(value(), value());
                }
                return fields;
            }
            if (take('[')) {
                var items = new ArrayList<>();
                while (!take(']')) {
                    items.add(value());
                }
                return items;
            }
            return take('"') ? string() : literal();
        }

        /// Skips separators, and then the expected character if it comes next.
        private boolean take(char expected) {
            while (" \n,:".indexOf(text.charAt(position)) >= 0) {
                position++;
            }
            if (text.charAt(position) != expected) {
                return false;
            }
            position++;
            return true;
        }

        private String string() {
            var result = new StringBuilder();
            for (char each = next(); each != '"'; each = next()) {
                result.append(each == '\\' ? escaped() : each);
            }
            return result.toString();
        }

        private char escaped() {
            char letter = next();
            return switch (letter) {
                case 'b' -> '\b';
                case 'f' -> '\f';
                case 'n' -> '\n';
                case 'r' -> '\r';
                case 't' -> '\t';
                case 'u' -> {
                    position += 4;
                    yield (char) HexFormat.fromHexDigits(text, position - 4, position);
                }
                default -> letter;
            };
        }

        private Object literal() {
            int start = position;
            while (position < text.length() && " \n,]}".indexOf(text.charAt(position)) < 0) {
                position++;
            }
            String word = text.substring(start, position);
            return switch (word) {
                case "null" -> null;
                case "true", "false" -> Boolean.valueOf(word);
                case "NaN", "Infinity", "-Infinity" -> Double.valueOf(word);
                default -> new BigDecimal(word);
            };
        }

        private char next() {
            return text.charAt(position++);
        }
    }
}
