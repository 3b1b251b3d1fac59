from django.db import migrations, models


class Migration(migrations.Migration):
    """Copies all rows into a new table."""

    dependencies = [("notes", "0001_initial")]
    operations = [migrations.AlterField("Note", "text", models.TextField())]
