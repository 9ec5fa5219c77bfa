// A Structured Streaming query that copies the topic "input" to "output". Arguments: bootstrap servers, a work directory.

import org.apache.spark.sql.SparkSession;

public final class Copy {
    public static void main(String[] arguments) throws Exception {
        SparkSession spark = SparkSession.builder()
                .master("local[2]")
                .config("spark.driver.host", "127.0.0.1")
                .config("spark.driver.bindAddress", "127.0.0.1")
                .config("spark.ui.enabled", false)
                .config("spark.log.level", "WARN")
                .getOrCreate();
        spark.readStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", arguments[0])
                .option("subscribe", "input")
                .option("startingOffsets", "earliest")
                .load()
                .select("key", "value")
                .writeStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", arguments[0])
                .option("topic", "output")
                .option("checkpointLocation", arguments[1] + "/checkpoint")
                .start()
                .awaitTermination();
    }
}
