"""Writes and reads the table `event` with Spark and the shard-aware driver at the URL argument."""

import sys

from pyspark.sql import SparkSession

spark = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false").getOrCreate()
options = {"url": sys.argv[1], "driver": "basalt.jdbc.BasaltDriver", "dbtable": "event"}
# Spark's generic dialect would give these columns types that do not exist, such as BLOB.
written = spark.range(0, 600, numPartitions=2).selectExpr(
    "id",
    "concat('é', id) AS name",
    "id % 2 = 0 AS even",
    "cast(id / 4 AS decimal(9, 2)) AS price",
    "cast(string(id) AS binary) AS data",
    "timestamp_seconds(id) AS at",
    "array(id, -id) AS pair",
)
writer = written.write.format("jdbc").options(**options, batchsize=50)
writer.option("createTableOptions", "DISTRIBUTED BY (id)").mode("overwrite").save()
bounds = {"partitionColumn": "id", "lowerBound": 0, "upperBound": 600, "numPartitions": 3}
read = spark.read.format("jdbc").options(**options, **bounds, fetchsize=70).load()
assert sorted(read.collect()) == sorted(written.collect())
print(read.where("id >= 590 AND even").count())
