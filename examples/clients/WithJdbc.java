// Uses a cluster through the stub shop.db, with sqlite-jdbc: see docs/coding/applications.md.
import java.sql.DriverManager;
import java.sql.SQLException;

public class WithJdbc {
    public static void main(String[] arguments) throws SQLException {
        // sqlite-jdbc has its own SQLite, which knows stubs once it has loaded the extension.
        try (var loader = DriverManager.getConnection("jdbc:sqlite::memory:?enable_load_extension=true")) {
            loader.createStatement().execute("SELECT load_extension('libdqlitevfs')");
        }
        try (var db = DriverManager.getConnection("jdbc:sqlite:shop.db"); var statement = db.createStatement()) {
            statement.execute("CREATE TABLE IF NOT EXISTS orders(item TEXT)");
            statement.execute("INSERT INTO orders VALUES('coffee')");
            var rows = statement.executeQuery("SELECT item FROM orders ORDER BY rowid LIMIT 1");
            rows.next();
            System.out.println("first order: " + rows.getString(1));
        }
    }
}
